"""Requests the startup components that have never been active in the current run of their container.

The manager tries each one only once, so it loses a component whose `initialize` needs a slower container. But an
attempt is not harmless. It activates the components that `initialize` requests, and its failure spoils one of a Java
container's activation threads for three minutes. So attempts follow changes, and are otherwise rare.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Thread

from acs_calls import (
    MANAGER_HANDLE,
    TIMEOUT,
    CallFailed,
    Raised,
    known_components,
    logins,
    release_component,
    request_component,
    running_components,
)
from acs_components import startup_components

# Three seconds after a failed activation, a Java container deactivates the component that has its handle by then, and
# the manager does not learn of that. An earlier attempt would be undone.
FIRST_DELAY = 4
# The seconds between two attempts while nothing changes. These attempts find hardware that has returned.
SLOW_DELAY = 600
# The seconds after which the database is read again, to find the components that were added to it.
READ_INTERVAL = 30
ACTIVATION_TIMEOUT = 24 * TIMEOUT


@dataclass(frozen=True)
class Run:
    """One run of a container that is ready."""

    id: str
    # The manager owned these components when the container became ready.
    activated: Collection[str] = ()
    # An operator has ended the retries of these components.
    released: Collection[str] = ()


class Schedule:
    """Decides when the missing components are requested. It makes no calls and reads no clock."""

    def __init__(self) -> None:
        self.present: Mapping[str, str] = {}
        self.released: set[str] = set()
        # What has been present since the oldest release. Its restart is no reason to risk undoing that release.
        self.known: set[str] = set()
        # The run in which each missing component has failed, and the releases that do not postpone its next attempt.
        self.failed: dict[str, tuple[str, list[str]]] = {}
        # When each missing component last failed or saw a change, and those that were tried since the last change.
        self.since: dict[str, float] = {}
        self.tried: set[str] = set()

    def note(self, now: float, present: Mapping[str, str], missing: Mapping[str, str], released: set[str]) -> None:
        """Any new name or value in `present` is a change. `missing` has the ID of each component's run."""
        # The components of a crashed container look released for a moment, which must not affect an earlier release.
        if released and released.isdisjoint(self.released):
            self.known = {*(self.present or present)}
        self.known |= released
        if present.keys() - self.known:
            self.failed = {}
        if present.items() - self.present.items():
            self.since, self.tried = {}, set()

        self.present, self.released = present, released
        self.known.update(present)
        self.since = {name: self.since.get(name, now) for name in missing}
        earlier = {name: names for name, (run_id, names) in self.failed.items() if missing.get(name) == run_id}
        self.failed = {name: (run_id, sorted(released.intersection(earlier.get(name, released)))) for name, run_id in missing.items()}

    def take_turn(self, now: float, name: str) -> bool:
        delay, ignored = (SLOW_DELAY, []) if name in self.tried else (FIRST_DELAY, self.failed[name][1])
        if self.released.difference(ignored) or now < self.since[name] + delay:
            return False
        self.since[name] = now
        self.tried.add(name)
        return True


def request_or_replace(name: str, container: str) -> None:
    """Requests a component, and replaces a running instance that the manager refuses.

    The manager gives up an activation after ten minutes, but keeps its handle allocated. If `initialize` returns later,
    the container answers each request with that handle, and no client can get the component.
    """
    abandoned = []
    with suppress(CallFailed, KeyError):
        server = logins(container)[container].object
        abandoned = [it.handle for it in running_components(server) if it.name == name]

    try:
        request_component(name, timeout=ACTIVATION_TIMEOUT)
    except Raised:
        if not abandoned or known_components(name):
            raise
        print(f"deactivating {name}, which runs in {container} but is refused by the manager\n", end="", flush=True)
        with suppress(Raised):
            server.call("deactivate_component", abandoned[0], timeout=ACTIVATION_TIMEOUT)
        request_component(name, timeout=ACTIVATION_TIMEOUT)


def activate(name: str, container: str) -> None:
    with suppress(CallFailed):
        request_or_replace(name, container)
        if known_components(name):
            print(f"activated {name}\n", end="", flush=True)
            return
    print(f"cannot activate {name}: see the log of {container}\n", end="", flush=True)


def save(file: Path, value: object) -> None:
    text = json.dumps(value)
    if not file.exists() or file.read_text() != text:
        file.with_suffix(".new").write_text(text)
        file.with_suffix(".new").replace(file)


class Retries:
    """Watches the manager, and makes the attempts that the schedule allows."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self.schedule = Schedule()
        # The ID of the run in which each startup component of any host was last seen active.
        self.activated: dict[str, str] = {}
        with suppress(FileNotFoundError, ValueError):
            self.activated = json.loads(file.read_text())
            self.schedule.failed = json.loads(file.with_suffix(".failed").read_text())

        self.runs: Mapping[str, Run] = {}
        self.startup: dict[str, str] = {}
        self.next_read = 0.0
        self.attempts: dict[str, Thread] = {}
        # When each newly active component is checked again, and whether it was gone at the last check.
        self.checks: dict[str, tuple[float, bool]] = {}

    def step(self, current_runs: Callable[[], Mapping[str, Run]]) -> None:
        """Begins the attempts that are due. `current_runs` returns the runs by container."""
        runs = current_runs()
        if not runs:
            return
        if runs != self.runs or time.monotonic() >= self.next_read:
            self.startup = startup_components(lambda container: container in runs)
            self.runs, self.next_read = runs, time.monotonic() + READ_INTERVAL
        elif not self.missing() and not self.checks:
            return

        self.release_lost()
        self.survey()
        save(self.file, self.activated)
        save(self.file.with_suffix(".failed"), self.schedule.failed)

        # A container may have begun to stop during those calls.
        for name in self.schedule.since if current_runs() == runs else ():
            if name in self.attempts and self.attempts[name].is_alive():
                self.schedule.since[name] = time.monotonic()
            elif self.schedule.take_turn(time.monotonic(), name):
                self.attempts[name] = Thread(target=activate, args=(name, self.startup[name]), daemon=True)
                self.attempts[name].start()

    def missing(self) -> dict[str, Run]:
        return {name: self.runs[of] for name, of in self.startup.items() if self.activated.get(name) != self.runs[of].id}

    def survey(self) -> None:
        """Updates the schedule. An inactive component was released if it has been active in its container's current run."""
        # A login stands for the run of another host's container.
        logged_in = {container: f"{container} {login.handle}" for container, login in logins().items()}
        run_ids = {it: self.runs[it].id if it in self.runs else login for it, login in logged_in.items()}
        active = {it.name: it for it in known_components() if it.container in run_ids}
        now = time.monotonic()

        for name, run in self.missing().items():
            if name in active and MANAGER_HANDLE not in active[name].clients:
                # Only its clients own this component, so it would be deactivated with them.
                with suppress(Raised):
                    request_component(name)
            if name in active or name in run.released or (name in run.activated and name not in self.schedule.since):
                self.activated[name] = run.id
                self.checks[name] = now + 2 * FIRST_DELAY, False
        # The components that come and go with their clients are neither changes nor releases.
        self.activated.update({name: run_ids[it.container] for name, it in active.items() if MANAGER_HANDLE in it.clients})

        current = set(run_ids.values())
        released = {name for name, run_id in self.activated.items() if run_id in current and name not in active}
        present = {f"container {it}": login for it, login in logged_in.items()}
        present.update({f"ready {it}": run.id for it, run in self.runs.items()})
        present.update(dict.fromkeys(active.keys() & self.activated, ""))
        missing = {name: run.id for name, run in self.missing().items() if self.startup[name] in logged_in}
        self.schedule.note(now, present, missing, released)

    def release_lost(self) -> None:
        """Another client's request can activate a component too soon after a failure. See `FIRST_DELAY`."""
        for name in [name for name, (due, _) in self.checks.items() if time.monotonic() >= due]:
            is_gone = name in self.startup and any(it.object.is_gone() for it in known_components(name))
            _, was_gone = self.checks.pop(name)
            if is_gone and not was_gone:
                # During acsStopContainer, the manager also lists a component for a moment after its cleanup.
                self.checks[name] = time.monotonic() + FIRST_DELAY, True
            elif is_gone:
                print(f"{self.startup[name]} has deactivated {name} by itself", flush=True)
                with suppress(Raised):
                    release_component(name)
                del self.activated[name]
                self.schedule.since[name] = time.monotonic() - FIRST_DELAY
