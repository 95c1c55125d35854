"""The errors that the clients raise."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

WRONG_USE = 64
NO_DAEMON = 69
TRY_AGAIN = 75
NOT_PERMITTED = 77


class Error(Exception):
    """An operation failed. The text is the daemon's message, followed by its hint."""

    def __init__(
        self,
        error: str,
        hint: str | None = None,
        code: int = 1,
        paths: Sequence[str] = (),
        lines: Sequence[str] = (),
    ) -> None:
        super().__init__(error, hint, code, tuple(paths), tuple(lines))
        self.error = error
        """The message, in the form `cannot …: …`."""
        self.hint = hint
        """How to fix the problem."""
        self.code = code
        """The matching exit code of `woodward`: 64 usage, 69 no daemon, 75 try again, 77 not permitted, 78 invalid
        tree.
        """
        self.paths: tuple[str, ...] = tuple(paths)
        """All matching paths, if the path is ambiguous."""
        self.lines: tuple[str, ...] = tuple(lines)
        """If a start or a stop command failed, the last lines of output."""

    def __str__(self) -> str:
        return "\n".join([self.error, *(f"  | {line}" for line in self.lines), *([f"hint: {self.hint}"] if self.hint else [])])


class NoDaemon(Error):
    """No daemon responds."""


class Timeout(Error):
    """The `timeout` of a call has expired. The code is 75."""


def of_problem(said: Mapping[str, Any], lines: Sequence[str] = ()) -> Error:
    """Returns the error that a response describes."""
    return Error(str(said["error"]), said.get("hint"), int(said.get("code", 1)), said.get("paths") or (), lines)
