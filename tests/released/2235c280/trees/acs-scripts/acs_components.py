"""The startup components of ACS's database, whether they work, and the retries of those that could not start."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from acs_calls import (
    MANAGER_HANDLE,
    TIMEOUT,
    CallFailed,
    Object,
    Raised,
    known_components,
    logins,
    read_record,
    release_component,
    request_component,
)

# The values of ACS::ComponentStates in which a component does no work.
BROKEN_STATES = {4: "ERROR", 6: "ABORTING", 7: "DEFUNCT"}
# Components are called in parallel, so that a few that hang do not make the whole check time out.
PARALLEL_CALLS = 16
# The records from which the manager learns which components to activate.
MANAGER_RECORD, COMPONENTS_RECORD = "MACI/Managers/Manager", "MACI/Components"
# Three seconds after a failed activation, a Java container deactivates the component that has its handle by then, and
# the manager does not learn of that. An earlier attempt would be undone.
FIRST_DELAY = 4
# The seconds between two attempts double after each failure, up to this limit.
LONGEST_DELAY = 300
# The seconds after which the database is read again, to find the components that were added to it.
READ_INTERVAL = 30
ACTIVATION_TIMEOUT = 24 * TIMEOUT


def startup_components(is_wanted: Callable[[str], bool]) -> dict[str, str]:
    """Returns the container of each component that the manager activates by itself, for the wanted containers."""
    listed, records = read_record(MANAGER_RECORD), read_record(COMPONENTS_RECORD)
    try:
        startup = set(listed.call("get_string_seq", "Startup").strings() if listed else [])
    except Raised:
        startup = set()

    def has_autostart(name: str) -> bool:
        try:
            return records is not None and records.call("get_string", f"{name}/Autostart").string().lower() == "true"
        except Raised:
            return False

    wanted = [component for component in known_components(active_only=False) if is_wanted(component.container)]
    return {it.name: it.container for it in wanted if it.name in startup or has_autostart(it.name)}


def find_fault(name: str, component: Object | None) -> str | None:
    if not component or not component.port:
        return f"{name} is not active"

    try:
        state = component.call("_get_componentState").number()
    except CallFailed as error:
        # A component need not have the interface with this attribute.
        return None if "BAD_OPERATION" in str(error) else f"{name} cannot be called ({error})"
    return f"{name} is in the state {BROKEN_STATES[state]}" if state in BROKEN_STATES else None


def find_faults(names: list[str]) -> dict[str, str]:
    """Returns a sentence for each of these components that does not work, by name."""
    active = {component.name: component.object for component in known_components()} if names else {}
    with ThreadPoolExecutor(PARALLEL_CALLS) as pool:
        faults = pool.map(find_fault, names, map(active.get, names))
    return {name: fault for name, fault in zip(names, faults) if fault}


@dataclass(frozen=True)
class Run:
    """One run of a container that is ready."""

    id: str
    # The manager owned these components when the container became ready.
    activated: Collection[str] = ()


class Retries:
    """Requests the startup components that have never been active in the current run of their container.

    The manager tries each one only once, so it loses a component whose `initialize` needs a slower container. A
    component that has been active is not requested again, because it was released on purpose.
    """

    def __init__(self, file: Path) -> None:
        # The file has the ID of the run in which each component was last seen active. It outlives this process.
        self.file = file
        self.activated: dict[str, str] = {}
        with suppress(FileNotFoundError, ValueError):
            self.activated = json.loads(file.read_text())

        self.runs: Mapping[str, Run] = {}
        self.startup: dict[str, str] = {}
        self.next_read = 0.0
        self.logins: set[tuple[str, int]] = set()
        # The last delay of each component that has failed, and the time of its next attempt.
        self.backoff: dict[str, tuple[float, float]] = {}
        # The time at which each newly active component is checked once more.
        self.unconfirmed: dict[str, float] = {}
        # The components that were gone at that check.
        self.suspected: set[str] = set()

    def step(self, current_runs: Callable[[], Mapping[str, Run]]) -> None:
        """Makes the attempts that are due. `current_runs` returns the runs by container."""
        runs = current_runs()
        restarted = {container for container, run in runs.items() if run != self.runs.get(container)}
        if restarted:
            self.next_read = 0
            self.backoff = {name: it for name, it in self.backoff.items() if self.startup.get(name) not in restarted}
            self.shorten_delays()
        self.runs = runs

        if runs and time.monotonic() >= self.next_read:
            self.startup = startup_components(lambda container: container in runs)
            self.next_read = time.monotonic() + READ_INTERVAL
        own = {name: container for name, container in self.startup.items() if container in runs}
        for name in [name for name, due in self.unconfirmed.items() if time.monotonic() >= due]:
            if name in own and self.activated.get(name) == runs[own[name]].id:
                self.release_if_lost(name)
            else:
                del self.unconfirmed[name]

        pending = {name: container for name, container in own.items() if self.activated.get(name) != runs[container].id}
        if not pending:
            return

        # The manager's logins also show the containers of other hosts.
        logged_in = logins()
        current = {(container, login.handle) for container, login in logged_in.items()}
        if current - self.logins:
            self.shorten_delays()
        self.logins = current

        for name, container in pending.items():
            # An activation takes time, in which the container may have begun to stop.
            if container in logged_in and current_runs().get(container) == runs[container]:
                self.attend_to(name, runs[container])

    def shorten_delays(self) -> None:
        soon = time.monotonic() + FIRST_DELAY
        self.backoff = {name: (0, min(due, soon)) for name, (_, due) in self.backoff.items()}

    def release_if_lost(self, name: str) -> None:
        """Another client's request can activate a component too soon after a failure. See `FIRST_DELAY`."""
        is_gone = any(component.object.is_gone() for component in known_components(name))
        if is_gone and name not in self.suspected:
            # During acsStopContainer, the manager also lists a component for a moment after its cleanup.
            self.suspected.add(name)
            self.unconfirmed[name] = time.monotonic() + FIRST_DELAY
            return

        del self.unconfirmed[name]
        if is_gone:
            print(f"{self.startup[name]} has deactivated {name} by itself", flush=True)
            with suppress(Raised):
                release_component(name)
            self.backoff[name] = 0, 0
            del self.activated[name]
            self.save()

    def save(self) -> None:
        draft = self.file.with_suffix(".new")
        draft.write_text(json.dumps(self.activated))
        draft.replace(self.file)

    def attend_to(self, name: str, run: Run) -> None:
        active = known_components(name)
        if active and MANAGER_HANDLE not in active[0].clients:
            # Only its clients own this component, so it would be deactivated with them.
            with suppress(Raised):
                request_component(name)

        was_released = name in run.activated and name not in self.backoff
        if active or was_released or self.try_to_activate(name):
            self.backoff.pop(name, None)
            self.suspected.discard(name)
            self.unconfirmed[name] = time.monotonic() + 2 * FIRST_DELAY
            self.activated[name] = run.id
            self.save()

    def try_to_activate(self, name: str) -> bool:
        # The manager's own attempt has just failed.
        delay, due = self.backoff.setdefault(name, (0, time.monotonic() + FIRST_DELAY))
        if time.monotonic() < due:
            return False

        with suppress(CallFailed):
            request_component(name, timeout=ACTIVATION_TIMEOUT)
        if known_components(name):
            print(f"activated {name}", flush=True)
            # Other components may have been waiting for this one.
            self.shorten_delays()
            return True

        delay = min(max(2 * delay, FIRST_DELAY), LONGEST_DELAY)
        self.backoff[name] = delay, time.monotonic() + delay
        print(f"cannot activate {name}: see the log of {self.startup[name]}; next attempt in {delay} s", flush=True)
        return False
