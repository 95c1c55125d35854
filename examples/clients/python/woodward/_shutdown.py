"""Determines why a daemon closed a followed stream.

The stream looks the same after a shutdown, an upgrade and a crash, but what the daemon leaves behind differs:

    cause              keeper    control socket           state log
    shutdown           exits     removed                  removed
    upgrade            stays     replaced, after a gap    kept
    daemon crashed     stays     left, then replaced      kept
    keeper was killed  gone      removed or left          kept
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple


class _Process(NamedTuple):
    pid: int
    parent: int
    # The start time distinguishes a process from a later one with the same PID.
    started: int


def _process(pid: int) -> _Process | None:
    """Returns a process, or `None` if it has exited or is not visible."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return None
    return _Process(pid, int(fields[1]), int(fields[19])) if fields and fields[0] not in b"ZX" else None


class ShutdownWatch:
    """Finds the keeper of a running daemon, to inspect it after the daemon has exited."""

    def __init__(self, socket: str, pid: int) -> None:
        self._socket = os.path.abspath(socket)
        self._keeper: _Process | None = None
        # The PID may belong to a program that embeds woodward, or to another PID namespace. No keeper is known then.
        with suppress(OSError, ValueError, IndexError):
            arguments = os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).split("\0")
            served, run = (arguments[arguments.index(option) + 1] for option in ("--socket", "--run"))
            self._run = Path(run)
            if arguments[1] == "daemon" and os.path.samefile(served, socket) and (daemon := _process(pid)):
                self._keeper = _process(daemon.parent)

    def was_shut_down(self) -> bool | None:
        """Returns whether the daemon exited for an orderly shutdown, or `None` if that cannot be known yet."""
        # Check the socket first: if the keeper is still alive afterwards, the socket is not from a later run.
        has_socket = os.path.exists(self._socket)
        if self._keeper is None:
            return not has_socket
        keeper = _process(self._keeper.pid)
        if keeper is not None and keeper.started == self._keeper.started:
            return False if has_socket else None
        with suppress(OSError, ValueError):
            # A later run has its own state log, but it has replaced the PID by then.
            if (self._run / "journal").exists():
                return int((self._run / "keeper.pid").read_bytes()) != self._keeper.pid
        return True
