"""Counts the busy blocks of a service, across its threads and its processes.

Each process that is inside a block holds a shared lock. A process that leaves its last block declares the service idle only
if it gets that lock exclusively. Linux releases the lock of a process that is killed.
"""

from __future__ import annotations

import fcntl
import os
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from pathlib import Path


@dataclass
class _Blocks:
    """The blocks of this process for one file, or for the notification."""

    count: int = 0
    descriptor: int | None = None
    is_ending: bool = False

    def unlock(self) -> None:
        descriptor, self.descriptor = self.descriptor, None
        if descriptor is not None:
            # Closing is not enough while a child that has just been forked has a copy of the descriptor.
            with suppress(OSError):
                fcntl.flock(descriptor, fcntl.LOCK_UN)
            os.close(descriptor)


_blocks: dict[Path | None, _Blocks] = {}
# A signal handler may enter a block, so the mutex is reentrant.
_mutex = threading.RLock()


def _forget_blocks_of_parent() -> None:
    global _mutex
    _mutex = threading.RLock()
    for blocks in _blocks.values():
        if blocks.descriptor is not None:
            os.close(blocks.descriptor)
    _blocks.clear()


os.register_at_fork(after_in_child=_forget_blocks_of_parent)


class Busy(AbstractContextManager[bool]):
    """One block. Without a file, it calls `notify` with the state of the service."""

    def __init__(self, file: Path | None, notify: Callable[[bool], bool]) -> None:
        self._file = file
        self._notify = notify
        # The service may have its own lock on the busy file.
        self._lock_file = None if file is None else file.with_name(f".{file.name}.woodward-lock")

    def __enter__(self) -> bool:
        with _mutex:
            blocks = _blocks.setdefault(self._file, _Blocks())
            blocks.count += 1
            try:
                # A signal handler that has interrupted the end of the last block would wait for its own lock.
                return not blocks.is_ending and self._begin(blocks)
            except BaseException:
                blocks.count -= 1
                if blocks.count == 0:
                    blocks.unlock()
                raise

    def __exit__(self, *_: object) -> None:
        with _mutex:
            # A forked child may leave a block that its parent has entered.
            blocks = _blocks.setdefault(self._file, _Blocks(count=1))
            if blocks.count > 1:
                blocks.count -= 1
                return

            blocks.is_ending = True
            try:
                self._end(blocks)
            finally:
                blocks.unlock()
                del _blocks[self._file]

    def _begin(self, blocks: _Blocks) -> bool:
        while blocks.count == 1 and not self._lock(blocks, fcntl.LOCK_SH):
            pass
        if self._file is None:
            return self._notify(True)
        self._file.touch()
        return True

    def _end(self, blocks: _Blocks) -> None:
        if not self._lock(blocks, fcntl.LOCK_EX | fcntl.LOCK_NB):
            return
        if self._file is None or self._lock_file is None:
            self._notify(False)
            return
        self._file.unlink(missing_ok=True)
        with suppress(OSError):
            self._lock_file.unlink()

    def _lock(self, blocks: _Blocks, operation: int) -> bool:
        """Replaces the lock of this process. Returns false if another process is busy, or has just removed the lock file."""
        blocks.unlock()
        # Each service has its own session. This directory needs no writable disk and no cleanup, and other users cannot lock it.
        path = self._lock_file or f"/proc/{os.getsid(0)}/fd"
        flags = os.O_RDONLY if self._file is None else os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW
        try:
            blocks.descriptor = os.open(path, flags, 0o666)
            fcntl.flock(blocks.descriptor, operation)
            return self._file is None or os.path.samestat(os.fstat(blocks.descriptor), os.stat(path))
        except BlockingIOError:
            return False
        except FileNotFoundError:
            return blocks.descriptor is None
        except OSError:
            # Without a lock, only the blocks of this process count.
            return True
