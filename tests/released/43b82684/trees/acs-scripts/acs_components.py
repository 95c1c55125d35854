"""The startup components of ACS's database, and whether they work."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from acs_calls import CallFailed, Object, Raised, known_components, read_record

# The values of ACS::ComponentStates in which a component does no work.
BROKEN_STATES = {4: "ERROR", 6: "ABORTING", 7: "DEFUNCT"}
# Components are called in parallel, so that a few that hang do not make the whole check time out.
PARALLEL_CALLS = 16
# The records from which the manager learns which components to activate.
MANAGER_RECORD, COMPONENTS_RECORD = "MACI/Managers/Manager", "MACI/Components"


def startup_components(is_wanted: Callable[[str], bool]) -> dict[str, str]:
    """Returns the container of each component that the manager activates by itself, for the wanted containers.

    They are in the manager's order, which begins with its `Startup` list.
    """
    listed, records = read_record(MANAGER_RECORD), read_record(COMPONENTS_RECORD)
    try:
        startup = listed.call("get_string_seq", "Startup").strings() if listed else []
    except Raised:
        startup = []

    def has_autostart(name: str) -> bool:
        try:
            return records is not None and records.call("get_string", f"{name}/Autostart").string().lower() == "true"
        except Raised:
            return False

    wanted = {it.name: it.container for it in known_components(active_only=False) if is_wanted(it.container)}
    found = {name: wanted[name] for name in startup if name in wanted}
    found.update({name: container for name, container in wanted.items() if name not in found and has_autostart(name)})
    return found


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
