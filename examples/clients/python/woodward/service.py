"""Reports the state of a service to its service manager, which is woodward or systemd.

>>> from woodward import service
>>> service.ready()                 # with `ready = { notify = true }` in the tree
>>> service.status("tracking")      # seen in `woodward status`
>>> while True:
...     work()
...     service.alive()             # with `health = { watchdog = "10s" }`
>>> service.watchdog()              # the same for asyncio, for as long as the event loop responds
>>> with service.busy():            # with `busy = { notify = true, max = "30m" }`
...     expose()

Without a service manager the functions do nothing, so a service can also be run manually. They return whether the
message was sent.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from contextlib import AbstractContextManager
from pathlib import Path

from ._busy import Busy

# How long to wait for a busy manager. Keep-alives and status texts do not wait.
_SEND_TIMEOUT = 5.0


def ready(status: str | None = None) -> bool:
    """Reports that the service is ready, or that a reload has finished."""
    return _notify("READY=1" + _status(status), _SEND_TIMEOUT)


def status(text: str) -> bool:
    """Sets a short text that describes what the service is doing."""
    return _notify(_status(text).strip(), 0)


def reloading(status: str | None = None) -> bool:
    """Reports that the service is reloading its configuration. Call `ready` when it has finished."""
    moment = time.clock_gettime_ns(time.CLOCK_MONOTONIC) // 1000
    return _notify(f"RELOADING=1\nMONOTONIC_USEC={moment}" + _status(status), _SEND_TIMEOUT)


def stopping(status: str | None = None) -> bool:
    """Reports that the service is about to exit."""
    return _notify("STOPPING=1" + _status(status), _SEND_TIMEOUT)


def busy(file: str | os.PathLike[str] | None = None) -> AbstractContextManager[bool]:
    """Declares the service busy during a `with` block, so that planned stops and restarts wait for the block.

    For a service with `busy.file`, pass that file. It then exists while the block runs. Blocks may be nested, and may
    overlap in threads, asyncio tasks or processes. The service is idle again when the last of them has ended.
    """
    return Busy(None if file is None else Path(file).absolute(), _notify_busy)


def _notify_busy(is_busy: bool) -> bool:
    return _notify(f"X_WOODWARD_BUSY={int(is_busy)}", _SEND_TIMEOUT)


_last_sign = float("-inf")


def alive() -> bool:
    """Sends a keep-alive. Call it where the work is done, as often as you like, because it is rate-limited."""
    global _last_sign
    now = time.monotonic()
    if now - _last_sign < (_allowed() or 0) / 100:
        return True
    said = _notify("WATCHDOG=1", 0)
    if said:
        _last_sign = now
    return said


_watchdog: asyncio.Task[None] | None = None


def watchdog() -> None:
    """Sends keep-alives for as long as the running asyncio loop responds. It does nothing without a watchdog."""
    global _watchdog
    allowed = _allowed()
    if allowed is not None:
        # The event loop keeps only a weak reference to the task.
        _watchdog = asyncio.get_running_loop().create_task(_signs(allowed / 4))


async def _signs(every: float) -> None:
    while True:
        alive()
        await asyncio.sleep(every)


def _allowed() -> float | None:
    """Returns the maximum number of seconds between two keep-alives."""
    try:
        return int(os.environ["WATCHDOG_USEC"]) / 1e6 or None
    except (KeyError, ValueError):
        return None


def _status(text: str | None) -> str:
    # A line break would start another message.
    return "" if text is None else "\nSTATUS=" + " ".join(text.splitlines())


def _notify(message: str, timeout: float) -> bool:
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address:
        return False
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
        sender.settimeout(timeout)
        try:
            sender.sendto(message.encode(errors="replace"), "\0" + address[1:] if address[0] == "@" else address)
        except OSError:
            return False
    return True
