"""Measures the CPU time and the peak memory of a command, and of the servers that work for it."""

import math
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from pathlib import Path


@dataclass(frozen=True)
class Cost:
    seconds: float = 0
    kib: int = 0
    output_bytes: int = 0
    was_killed: bool = False


Costs = dict[str, Cost]


class Runner:
    """Runs the program with a socket and directories of its own. A command is killed after `cpu_limit` seconds of CPU time."""

    def __init__(self, program: Path, home: Path, cpu_limit: float) -> None:
        self.program, self.home = program, home
        self.limits = ["prlimit", f"--cpu={math.ceil(cpu_limit)}:", "--core=0"]
        self.state, self.socket, self.output = home / "state", home / "sock", home / "output"
        self.environment = {
            "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
            "WOODWARD_SOCKET": str(self.socket),
            "WOODWARD_SETTINGS": os.devnull,
            "WOODWARD_JOURNAL": "off",
        }

    def run(self, *arguments: str | Path, codes: Iterable[int] = (0,)) -> Cost:
        # A child of Python would inherit Python's peak memory, so GNU time starts the command.
        peak = self.home / "peak"
        command = ["time", "-q", "-f", "%M", "-o", peak, *self.limits, self.program, *arguments]
        with self.output.open("wb") as output:
            process = subprocess.Popen([str(part) for part in command], env=self.environment, stdout=output, stderr=output)
            _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        was_killed = process.returncode == 128 + signal.SIGXCPU
        cost = Cost(usage.ru_utime + usage.ru_stime, int(peak.read_text()), self.output.stat().st_size, was_killed)
        if process.returncode not in codes and not was_killed:
            message = self.output.read_text(errors="replace")[-2000:]
            raise SystemExit(f"cannot measure {' '.join(map(str, arguments))}: exit {process.returncode}\n{message}")
        return cost


def cpu_seconds(pids: list[int]) -> float:
    # Linux encodes the CPU clock of a process in this way. Unlike the files in /proc, it counts nanoseconds and exited threads.
    return sum(time.clock_gettime((~pid << 3) | 2) for pid in pids)


def peak_kib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0])


def with_servers(pids: list[int], action: Callable[[], Cost]) -> Cost:
    """Adds the CPU time that the servers use during the action, and their peak memory."""
    for pid in pids:
        Path(f"/proc/{pid}/clear_refs").write_text("5")
    before = cpu_seconds(pids)
    own = action()
    return replace(own, seconds=own.seconds + cpu_seconds(pids) - before, kib=own.kib + sum(map(peak_kib, pids)))
