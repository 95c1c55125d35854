"""Sends each request on its own connection, with blocking sockets or with asyncio.

All code above the connection is written once, as coroutines. With blocking sockets they never yield to an event
loop, so `run` completes them in one step.
"""

from __future__ import annotations

import asyncio
import json
import socket
import time
import warnings
from collections.abc import Awaitable, Coroutine, Mapping
from contextlib import suppress
from typing import Any, Callable, Optional, Protocol, TypeVar, Union
from urllib.parse import quote, urlencode

from .errors import NOT_PERMITTED, TRY_AGAIN, Error, NoDaemon, of_problem

T = TypeVar("T")

Value = Union[str, int, bool, None]


def run(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that uses only blocking sockets, and returns its result."""
    try:
        work.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    work.close()
    raise RuntimeError("a synchronous client cannot wait for an event loop")


class Connection(Protocol):
    """A connection to a daemon."""

    async def read(self, timeout: float | None) -> bytes:
        """Returns the next bytes, or an empty result at the end of the stream."""

    async def sleep(self, seconds: float) -> None:
        """Sleeps, blocking or not in the same way as `read`."""

    def close(self) -> None:
        """Closes the connection."""


Connect = Callable[[str, bytes, Optional[float]], Awaitable[Connection]]
"""Connects to a socket and sends a request."""


class _Plain:
    def __init__(self, stream: socket.socket) -> None:
        self._stream = stream

    async def read(self, timeout: float | None) -> bytes:
        self._stream.settimeout(timeout)
        return self._stream.recv(65536)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251

    def close(self) -> None:
        # Closing alone does not wake a thread that is blocked in `recv`. The call fails if the socket is closed already.
        with suppress(OSError):
            self._stream.shutdown(socket.SHUT_RDWR)
        self._stream.close()


async def plain(path: str, question: bytes, timeout: float | None) -> Connection:
    """Uses a blocking socket."""
    stream = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        stream.settimeout(timeout)
        stream.connect(path)
        stream.sendall(question)
    except BaseException:
        stream.close()
        raise
    return _Plain(stream)


class _Looped:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    async def read(self, timeout: float | None) -> bytes:
        return await asyncio.wait_for(self._reader.read(65536), timeout)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def close(self) -> None:
        self._writer.close()


async def looped(path: str, question: bytes, timeout: float | None) -> Connection:
    """Uses the running asyncio event loop."""
    reader, writer = await asyncio.wait_for(asyncio.open_unix_connection(path), timeout)
    writer.write(question)
    return _Looped(reader, writer)


class Answer:
    """The body of a successful response."""

    def __init__(self, path: str, connection: Connection, timeout: float | None) -> None:
        self._path, self._connection, self.timeout = path, connection, timeout
        self._text = bytearray()
        self._seen = 0

    async def _more(self) -> bool:
        try:
            some = await self._connection.read(self.timeout)
        except (TimeoutError, socket.timeout, asyncio.TimeoutError):
            self.close()
            raise Error(
                f"no response from the daemon at {self._path}: silent for {self.timeout:g}s", None, TRY_AGAIN
            ) from None
        except OSError as error:
            self.close()
            raise Error(f"cannot read the response of the daemon at {self._path}: {error}", None, TRY_AGAIN) from error
        self._text += some
        return bool(some)

    async def until(self, mark: bytes) -> bytes | None:
        """Returns the bytes before the next mark, or `None` if there is no further mark."""
        while True:
            at = self._text.find(mark, max(self._seen - len(mark), 0))
            if at >= 0:
                found = bytes(self._text[:at])
                del self._text[: at + len(mark)]
                self._seen = 0
                return found
            self._seen = len(self._text)
            if not await self._more():
                return None

    async def accepted(self) -> bool:
        """Reads the head of the response. Returns `False` if there is none, and raises an error for a refusal."""
        head = await self.until(b"\r\n\r\n")
        if head is not None and head.split(b" ", 2)[1] != b"200":
            raise of_problem(await self.whole())
        for header in (head or b"").decode("latin-1").split("\r\n"):
            name, _, reason = header.partition(": ")
            if name.lower() == "woodward-incomplete":
                warnings.warn(f"events may be missing: {reason}", RuntimeWarning, stacklevel=1)
        return head is not None

    async def line(self) -> Any | None:
        """Returns the next JSON line."""
        line = await self.until(b"\n")
        return None if line is None else json.loads(line)

    async def whole(self) -> Any:
        """Reads the whole body and parses it as JSON."""
        try:
            while await self._more():
                pass
        finally:
            self.close()
        try:
            return json.loads(bytes(self._text))
        except ValueError:
            raise self.broken() from None

    async def sleep(self, seconds: float) -> None:
        """Waits without blocking the event loop, if there is one."""
        await self._connection.sleep(seconds)

    def broken(self) -> Error:
        """Returns the error for a response that ended too early."""
        return Error(
            f"cannot read the response of the daemon at {self._path}: the connection closed too early", None, TRY_AGAIN
        )

    def close(self) -> None:
        """Closes the connection."""
        self._connection.close()


async def ask(
    connect: Connect,
    socket_path: str,
    method: str,
    address: str,
    query: Mapping[str, Value],
    timeout: float | None,
) -> Answer:
    """Sends a request. Raises an error if the response is not a success."""
    answer = await send(connect, socket_path, method, address, query, timeout)
    try:
        if not await answer.accepted():
            raise answer.broken()
    except BaseException:
        # This includes the cancellation of the calling task.
        answer.close()
        raise
    return answer


async def send(
    connect: Connect,
    socket_path: str,
    method: str,
    address: str,
    query: Mapping[str, Value],
    timeout: float | None,
) -> Answer:
    """Sends a request without reading the response."""
    given = {
        name: str(value).lower() if isinstance(value, bool) else value
        for name, value in query.items()
        if value is not None
    }
    target = quote(address) + ("?" + urlencode(given) if given else "")
    # With HTTP/1.0, the response ends when the connection closes.
    question = f"{method} {target} HTTP/1.0\r\nhost: woodward\r\n\r\n".encode("ascii")
    try:
        connection = await connect(socket_path, question, timeout)
    except PermissionError:
        error = f"cannot connect to the daemon at {socket_path}: it belongs to another user"
        raise Error(error, "connect as that user or as root", NOT_PERMITTED) from None
    except (TimeoutError, socket.timeout, asyncio.TimeoutError):
        raise Error(f"cannot reach the daemon at {socket_path}: it accepts no connections", None, TRY_AGAIN) from None
    except OSError as missing:
        why = {FileNotFoundError: "no such socket", ConnectionRefusedError: "no process is listening on it"}
        text = why.get(type(missing), str(missing))
        hint = "start one with woodward run FILE, or choose another socket"
        raise NoDaemon(f"cannot reach a daemon at {socket_path}: {text}", hint, 69) from None
    return Answer(socket_path, connection, timeout)
