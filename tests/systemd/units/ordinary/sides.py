"""The two sides of the comparison: a tree under `woodward run`, and the same tree as native units."""

import fcntl
import json
import os
import socket
import struct
import subprocess
import threading
import time
from abc import ABC, abstractmethod
from functools import lru_cache
from pathlib import Path

from random_trees import HOST, RUN, Child, write

SOCKET = "/run/compared.sock"
# systemd runs queued jobs only while no request is waiting. On a busy host, overlapping polls would keep every unit from starting.
POLL_LOCK = threading.Lock()
# The lines of /proc/PID/status and /proc/PID/limits that show the effect of a key.
KERNEL_FACTS = {
    "user": ["Uid:", "Gid:"],
    "supplementary_groups": ["Groups:"],
    "no_new_privileges": ["NoNewPrivs:"],
    "capabilities": ["CapBnd:", "CapEff:"],
    "harden": ["NoNewPrivs:", "Seccomp:"],
    "limits": ["Max core", "Max locked", "Max open", "Max processes", "Max stack"],
}


def run(*command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)


def read(file: Path) -> str:
    try:
        return file.read_text()
    except OSError:
        return ""


@lru_cache(maxsize=1)
def daemon_states(_tick: int) -> dict[str, str]:
    """Returns the state of every path. All trees share the answer until the next tick."""
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(SOCKET)
        client.sendall(b"GET /v1/status HTTP/1.1\r\nHost: w\r\nConnection: close\r\n\r\n")
        rows = json.loads(client.makefile("rb").read().split(b"\r\n\r\n", 1)[1])
    return {row["path"]: row["state"] for row in rows}


class Side(ABC):
    def __init__(self, root: Child, name: str, host: str) -> None:
        self.root, self.name, self.host = root, name, host
        self.directory = Path("/srv") / name / root.id
        self.file = write(root, self.directory, host)

    @abstractmethod
    def command(self, verb: str, child: Child) -> str:
        """Runs a command of the administrator, and returns its output if it has failed."""

    @abstractmethod
    def states(self) -> dict[str, str]:
        """Returns `up`, `down`, `parked`, `waiting`, `backoff` or `changing` for each path."""

    def of(self, child: Child, ending: str) -> Path:
        return self.directory / f"{child.id}.{ending}"

    def pid(self, child: Child) -> int | None:
        try:
            with self.of(child, "lock").open() as file:
                lock = fcntl.fcntl(file, fcntl.F_GETLK, struct.pack("hhqqi", fcntl.F_WRLCK, 0, 0, 0, 0))
        except FileNotFoundError:
            return None
        kind, *_, pid = struct.unpack("hhqqi", lock)
        return None if kind == fcntl.F_UNLCK else int(pid)

    def log(self, child: Child) -> list[str]:
        return read(self.of(child, "log")).split()

    def facts(self, child: Child, pid: int, ignored: set[str]) -> list[str]:
        """Returns what the keys of a service have done to its process."""
        keys = {*child.keys, "environment", "environment_file", "order"} - ignored
        facts = [line for line in read(self.of(child, "facts")).splitlines() if line.split()[0] in keys]

        kernel = (read(Path(f"/proc/{pid}/status")) + read(Path(f"/proc/{pid}/limits"))).splitlines()
        prefixes = tuple(prefix for key in child.keys for prefix in KERNEL_FACTS.get(key, []))
        facts += [" ".join(line.split()) for line in kernel if line.startswith(prefixes)]
        if "oom_score_adjust" in child.keys:
            facts.append(read(Path(f"/proc/{pid}/oom_score_adj")))
        return facts

    def address(self, child: Child) -> str | tuple[str, int]:
        keys = child.keys["listen"][0]
        if "unix" in keys:
            return str(keys["unix"]).replace(RUN, str(self.directory))
        return self.host, int(keys["stream"].removeprefix(f"{HOST}:"))

    def socket_state(self, child: Child) -> str:
        address = self.address(child)
        if isinstance(address, tuple):
            (number,) = struct.unpack("=I", socket.inet_aton(address[0]))
            return "open" if f"{number:08X}:{address[1]:04X} 00000000:0000 0A" in read(Path("/proc/net/tcp")) else "closed"
        try:
            about = os.stat(address)
        except FileNotFoundError:
            return "closed"
        return f"open {about.st_mode:o} {about.st_uid}:{about.st_gid}"

    def connect(self, child: Child) -> bool:
        """Leaves a request at a service's socket, and returns whether that was open."""
        address = self.address(child)
        with socket.socket(socket.AF_INET if isinstance(address, tuple) else socket.AF_UNIX) as client:
            is_open = client.connect_ex(address) == 0
            if is_open:
                client.send(b"?", socket.MSG_NOSIGNAL)
            return is_open


class Woodward(Side):
    def command(self, verb: str, child: Child) -> str:
        if verb in ["reset-failed", "daemon-reload"]:
            return ""
        result = run("woodward", verb, "--socket", SOCKET, str(self.file) if verb == "apply" else child.path)
        return result.stdout if result.returncode else ""

    def states(self) -> dict[str, str]:
        names = {"starting": "changing", "stopping": "changing", "stopped": "down", "done": "up"}
        states = daemon_states(int(time.monotonic() * 4)).items()
        return {path: names.get(state, state) for path, state in states if path.split("/")[0] == self.root.id}


class Native(Side):
    def command(self, verb: str, child: Child) -> str:
        unit = child.path.replace("/", "-") + ".service"
        if verb == "apply":
            result = run("woodward", "units", "apply", str(self.file))
        elif verb == "daemon-reload":
            result = run("systemctl", verb)
        elif verb == "reset-failed":
            # This also resets restart counters, so the pattern of the tree t1 must not match the tree t11.
            result = run("systemctl", verb, f"{unit.removesuffix('.service')}[.-]*")
        else:
            result = run("systemctl", verb, unit)
        return result.stdout if result.returncode else ""

    def states(self) -> dict[str, str]:
        patterns = [f"{self.root.id}.service", f"{self.root.id}-*.service"]
        with POLL_LOCK:
            shown = run("systemctl", "show", "--all", "--property=Id,ActiveState,Job,StatusText", *patterns).stdout

        states = {}
        for text in filter(None, shown.strip().split("\n\n")):
            unit = dict(line.split("=", 1) for line in text.splitlines() if "=" in line)
            state = {"active": "up", "inactive": "down", "failed": "parked"}.get(unit["ActiveState"], "changing")
            if unit["Job"]:
                state = "changing"
            elif unit["ActiveState"] == "activating" and unit["StatusText"].startswith("restart "):
                state = "backoff"
            elif unit["ActiveState"] == "activating" and unit["StatusText"].startswith("waiting for"):
                state = "waiting"
            states[unit["Id"].removesuffix(".service").replace("-", "/")] = state
        return states
