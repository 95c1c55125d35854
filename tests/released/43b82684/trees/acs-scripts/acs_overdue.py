"""Lets a container count as ready if it has an active component, but is still waiting for another.

A container prints its ready text only when the activation of every startup component has returned. Without that text the
tree would stop it, along with the components that work. The service `components` decides this, because it also reports
the missing component. It creates a file for that run of the container, and `acs-launch` then prints the text.
For a container without any active component, it prints which components are missing instead.
"""

from __future__ import annotations

import time
from contextlib import suppress

from acs_calls import CallFailed, known_components
from acs_components import startup_components
from acs_containers import Container, instance_directory, remove, supervised

# The seconds between two looks at the containers.
INTERVAL = 1


def starting_containers() -> dict[str, Container]:
    """Returns the containers that are not ready yet, by a name that differs for each run."""
    found = {}
    for container in supervised():
        with suppress(FileNotFoundError):
            if not container.ready.exists():
                found[f"{container.id}.{int(container.record.stat().st_mtime)}"] = container
    return found


def has_active_component(container: Container) -> bool:
    """The manager can still list the components of the previous run, so each one has to confirm that it exists."""
    try:
        return any(it.container == container.name and it.object.exists() for it in known_components())
    except CallFailed:
        return False


def describe_stuck(container: Container) -> str:
    """Returns nothing unless the manager is activating the components, which it does one after the other."""
    with suppress(CallFailed):
        waiting = list(startup_components(lambda name: name == container.name))
        if waiting and container.is_logged_in():
            return f"{container.name} has no active component; the manager activates them in this order: {', '.join(waiting)}"
    return ""


def mark_overdue_containers(wait: float) -> None:
    """Never returns. It counts on its own clock, because the time of day can be stepped during a boot."""
    directory = instance_directory() / "overdue"
    first_seen: dict[str, float] = {}
    while True:
        starting = starting_containers()
        first_seen = {run: first_seen.get(run, time.monotonic()) for run in starting}
        remove(*(mark for mark in directory.glob("*") if mark.name not in starting and mark.stem not in starting))

        for run, container in starting.items():
            if time.monotonic() - first_seen[run] < wait:
                continue
            try:
                directory.mkdir(exist_ok=True)
                stuck = directory / f"{run}.stuck"
                if has_active_component(container):
                    (directory / run).touch()
                elif not stuck.exists() or not stuck.read_text():
                    stuck.write_text(describe_stuck(container))
            except OSError as error:
                print(f"cannot let {container.name} count as ready: {error}\n", end="", flush=True)
        time.sleep(INTERVAL)
