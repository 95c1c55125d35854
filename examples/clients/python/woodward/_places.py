"""Finds the sockets of daemons. It searches the same places, in the same order, as the `woodward` program."""

from __future__ import annotations

import fcntl
import os
import re
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

_SYSTEM = Path("/run/woodward")


def named() -> str | None:
    """Returns the socket that the environment specifies."""
    return os.environ.get("WOODWARD_SOCKET") or None


def searched() -> list[Path]:
    """Returns the socket directories of this user, followed by those of root."""
    setting = _setting("runtime_directory")
    own = [Path(setting)] if setting else [*_usual(), *_shared()]
    return own if _SYSTEM in own else [*own, _SYSTEM]


def sockets() -> list[str]:
    """Returns the sockets on which a daemon may be listening."""
    found = []
    for directory in searched():
        try:
            here = sorted(path for path in directory.iterdir() if path.suffix == ".sock")
        except OSError:
            continue
        # Containers may share such a directory. The daemons of other containers are ignored.
        found += [str(path) for path in here if directory not in _shared() or not _is_of_another(str(path))]
    return found


def has_dead_tree() -> bool:
    """Returns whether the woodward of a tree has died since this host booted."""
    return any(_has_died(log.parent) for directory in searched() for log in _state_logs(directory))


def _state_logs(directory: Path) -> list[Path]:
    """Returns the state logs of the trees in a runtime directory. A woodward removes its log when it exits."""
    try:
        return list(directory.glob("*/journal"))
    except OSError:
        return []


def _has_died(run: Path) -> bool:
    try:
        if (run / "facts.boot").read_bytes().strip() != Path("/proc/sys/kernel/random/boot_id").read_bytes().strip():
            return False
        # A living keeper holds this lock.
        with open(run / "keeper.pid", "rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        return False
    return True


def _usual() -> Iterator[Path]:
    runtime = os.environ.get("XDG_RUNTIME_DIR")
    if os.geteuid() == 0:
        yield _SYSTEM
        return
    # Under su and cron, the variable is unset or belongs to another user.
    session = Path(f"/run/user/{os.geteuid()}")
    if runtime and os.path.realpath(runtime) != os.path.realpath(session):
        yield Path(runtime) / "woodward"
    yield session / "woodward"


def _shared() -> list[Path]:
    return [Path(place) / f"woodward-{os.geteuid()}" for place in ("/tmp", "/dev/shm", "/dev")]


def _setting(key: str) -> str:
    """Returns one setting. The environment overrides the user's file, which overrides the host's file."""
    said = os.environ.get(f"WOODWARD_{key.upper()}")
    if said is not None:
        return said
    value = ""
    for file in _files():
        try:
            text = file.read_text(encoding="utf-8")
        except (OSError, ValueError):
            continue
        found = re.findall(rf"""^\s*{key}\s*=\s*(?:"([^"\\]*)"|'([^']*)')""", text, re.MULTILINE)
        if found:
            value = "".join(found[-1])
    return value


def _files() -> Iterator[Path]:
    named = os.environ.get("WOODWARD_SETTINGS")
    files = [Path(named)] if named else [Path("/etc/woodward/woodward.toml")]
    if not named and os.geteuid() != 0:
        config = os.environ.get("XDG_CONFIG_HOME", "")
        if not config.startswith("/"):
            config = os.path.expanduser("~/.config")
        # A user without a home directory, which is common in containers, has no settings file.
        if config.startswith("/"):
            files.append(Path(config) / "woodward/woodward.toml")
    for file in files:
        yield file
        yield from sorted(Path(f"{file}.d").glob("*.toml"))


def _is_of_another(path: str) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        try:
            probe.connect(path)
            peer = probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
        except OSError:
            return False
    pid = struct.unpack("3i", peer)[0]
    try:
        return pid == 0 or not os.path.samefile(f"/proc/{pid}/root/", "/")
    except OSError:
        return False
