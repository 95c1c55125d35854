"""Cleans up the components of a container that stops, so that a stuck one costs no other its cleanup.

The components clean up one after the other, each after its clients. A cleanup that takes long is never interrupted, but
the next one begins beside it. Only the components that it uses wait for it, because it may still call them.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from queue import Empty, SimpleQueue
from threading import Thread

from acs_calls import TIMEOUT, Component

# The seconds after which the next cleanup begins beside one that has not returned.
HEAD_START = TIMEOUT
# The handles of each component's clients, by the component's handle.
Clients = Mapping[int, Sequence[int]]


def cleanup_order(running: Sequence[Component], clients: Clients) -> list[Component]:
    """Keeps the order of `running`, except that each component follows its direct and indirect clients."""
    remaining = {**{it.handle: it.clients for it in running}, **clients}
    handles: list[int] = []

    def add(handle: int) -> None:
        for client in sorted(remaining.pop(handle), reverse=True):
            if client in remaining:
                add(client)
        handles.append(handle)

    by_handle = {it.handle: it for it in running}
    for handle in by_handle:
        if handle in remaining:
            add(handle)
    return [by_handle[handle] for handle in handles if handle in by_handle]


def all_clients(handle: int, clients: Clients) -> set[int]:
    """Returns the direct and indirect clients of a component, which can be linked through other containers."""
    found: set[int] = set()
    todo = [handle]
    while todo:
        new = set(clients.get(todo.pop(), ())) - found
        found |= new
        todo += new
    return found


def report(text: str) -> None:
    """Writes the line in one piece, because several cleanups can report at once."""
    print(f"{text}\n", end="", file=sys.stderr, flush=True)


def names_of(components: Sequence[Component]) -> str:
    return ", ".join(it.name for it in components)


def run_cleanups(
    running: Sequence[Component],
    clients: Clients,
    clean_up: Callable[[Component], None],
    has_exited: Callable[[], bool],
) -> list[Component]:
    """Returns when all cleanups have, or when the container has exited. The result has those that did not finish."""
    waiting = cleanup_order(running, clients)
    users = {it.handle: all_clients(it.handle, clients) for it in waiting}
    begun: list[Component] = []
    slow: list[Component] = []
    finished: SimpleQueue[Component] = SimpleQueue()

    def work(component: Component) -> None:
        try:
            clean_up(component)
        finally:
            finished.put(component)

    def next_unused() -> Component | None:
        # Only earlier components count, so that those which use each other do not wait forever.
        for position, component in enumerate(waiting):
            if users[component.handle].isdisjoint(it.handle for it in begun + waiting[:position]):
                return component
        return None

    while (waiting or begun) and not has_exited():
        # The cleanup that has just begun keeps its head start, even if a slow one has finished meanwhile.
        component = next_unused() if begun == slow else None
        if component:
            waiting.remove(component)
            begun.append(component)
            Thread(target=work, args=(component,), daemon=True).start()

        try:
            done = finished.get(timeout=HEAD_START)
        except Empty:
            # This is repeated, because a failed stop shows only the last lines of the container.
            slow = list(begun)
            kept = [it for it in waiting if not users[it.handle].isdisjoint(user.handle for user in slow)]
            report(f"still waiting for the cleanup of {names_of(slow)}" + (f", which may need {names_of(kept)}" if kept else ""))
            continue

        begun.remove(done)
        if done in slow:
            slow.remove(done)
            report(f"the cleanup of {done.name} has returned")
    return begun + waiting
