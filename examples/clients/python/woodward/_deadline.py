"""Limits the time that all connections of one call take together."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager

from ._http import Connect, Connection
from .errors import TRY_AGAIN, Timeout

# The timeout of a socket must be finite.
_LONGEST_WAIT = 1e6


class Deadline:
    """A point in time, `seconds` from now."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._end = time.monotonic() + seconds

    def limit(self, connect: Connect) -> Connect:
        """Returns a way to connect whose connections raise `Timeout` at the deadline."""

        async def connect_in_time(path: str, request: bytes, timeout: float | None) -> Connection:
            with self.step(timeout) as allowed:
                return _Limited(await connect(path, request, allowed), self)

        return connect_in_time

    @contextmanager
    def step(self, timeout: float | None) -> Iterator[float | None]:
        """Yields the time that one step may take, given the step's own timeout."""
        left = self._end - time.monotonic()
        if left <= 0:
            raise self._expired()
        if left > (_LONGEST_WAIT if timeout is None else timeout):
            yield timeout
            return

        try:
            yield left
        except (TimeoutError, socket.timeout, asyncio.TimeoutError):
            raise self._expired() from None

    def _expired(self) -> Timeout:
        hint = "the operation continues unless it was waiting for a busy service; check with woodward status"
        return Timeout(f"cannot wait any longer: timed out after {self._seconds:g}s", hint, TRY_AGAIN)


class _Limited:
    def __init__(self, connection: Connection, deadline: Deadline) -> None:
        self._connection = connection
        self._deadline = deadline

    async def read(self, timeout: float | None) -> bytes:
        with self._deadline.step(timeout) as allowed:
            return await self._connection.read(allowed)

    async def sleep(self, seconds: float) -> None:
        with self._deadline.step(seconds):
            await self._connection.sleep(seconds)

    def close(self) -> None:
        self._connection.close()
