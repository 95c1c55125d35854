"""Checks the Python client of a release: python_client.py names | use SOCKET

The client is whichever `woodward` package is on PYTHONPATH.
"""

import dataclasses
import importlib
import inspect
import sys
from collections.abc import Callable, Iterator


def parameters(name: str, function: Callable[..., object]) -> Iterator[str]:
    """Yields one line per parameter, with the position of those that have one."""
    for position, parameter in enumerate(inspect.signature(function).parameters.values()):
        place = "keyword" if parameter.kind is parameter.KEYWORD_ONLY else position
        yield f"{name}({parameter.name}: {place})"


def names() -> Iterator[str]:
    """Yields every public name that the package defines."""
    for module in ("woodward", "woodward.service", "woodward.testing"):
        for name, item in vars(importlib.import_module(module)).items():
            if name.startswith("_") or not getattr(item, "__module__", "").startswith("woodward"):
                continue
            yield f"{module}.{name}"
            if inspect.isfunction(item):
                yield from parameters(f"{module}.{name}", item)
            if dataclasses.is_dataclass(item):
                yield from (f"{module}.{name}.{field.name}" for field in dataclasses.fields(item))
            if inspect.isclass(item):
                for member, method in inspect.getmembers(item, inspect.isfunction):
                    if not member.startswith("_"):
                        yield from parameters(f"{module}.{name}.{member}", method)


def use(socket: str) -> None:
    """Controls a tree `t` with one service `a`."""
    client = importlib.import_module("woodward").Client(socket)
    client.stop("a", reason="maintenance")
    assert not any(row.pid for row in client.status() if row.path == "t/a")
    client.start("a")
    client.restart("a")
    assert [row.state for row in client.status()] == ["up", "up"]
    assert client.is_up()
    assert "t/a" in client.why("a").answer
    with client.events("a") as events:
        assert any(event.path == "t/a" for event in events)
    assert len(client.apply(dry_run=True)) == 1


if sys.argv[1] == "names":
    print("\n".join(sorted(set(names()))))
else:
    use(sys.argv[2])
