"""Measures the wall time and the memory of wide trees, beside a minimal supervisor that shows what grows in Linux itself."""

import os
import pathlib
import signal
import statistics
import struct
import subprocess
import sys
import time

HERE = pathlib.Path(__file__).resolve().parents[1]
RECORD = struct.Struct("<QIIIIQQ")
STARTED = 1
KILLS = 10
FIGURES = ["start, ms", "crash, ms", "status, ms", "apply --dry-run, ms", "memory, KiB", "stop, ms"]


def tree(size: int, dependencies: bool, probe: pathlib.Path, events: pathlib.Path) -> str:
    order = "dependencies" if dependencies else "listed"
    lines = ['id = "growth"', f'order = "{order}"', "intensity = 1000000", 'period = "1s"']
    lines += ["", "[defaults]", 'output = "null"']
    lines += ['backoff = { immediate = 1000000, first = "0ms", max = "0ms", reset_after = "0ms", jitter = "0%" }']
    for number in range(size):
        lines += ["", "[[child]]", f'id = "s{number}"', f'command = ["{probe}", "{events}:{number}:sleep"]']
        if dependencies and number >= 1:
            lines.append(f'after = ["s{number // 10}"]')
    return "\n".join(lines) + "\n"


def starts(events: pathlib.Path) -> dict[int, tuple[int, int]]:
    """Of each service: when its last process began, and which it is."""
    data = events.read_bytes()
    whole = len(data) // RECORD.size * RECORD.size
    return {row[1]: (row[0], row[2]) for row in RECORD.iter_unpack(data[:whole]) if row[3] == STARTED}


def crash(events: pathlib.Path, number: int) -> float:
    """Milliseconds from SIGKILL until the replacement runs."""
    _, process = starts(events)[number]
    began = time.monotonic_ns()
    os.kill(process, signal.SIGKILL)
    while (found := starts(events)[number])[1] == process:
        if time.monotonic_ns() - began > 30e9:
            sys.exit(f"service {number} has not come back")
        time.sleep(0.01)
    return (found[0] - began) / 1e6


def memory(keeper: int) -> int:
    """KiB of keeper and daemon."""
    children = pathlib.Path(f"/proc/{keeper}/task/{keeper}/children").read_text().split()
    daemons = [child for child in children if b"\0daemon\0" in pathlib.Path(f"/proc/{child}/cmdline").read_bytes()]
    rollups = [pathlib.Path(f"/proc/{process}/smaps_rollup").read_text() for process in [str(keeper), *daemons]]
    return sum(int(text.split("\nPss:")[1].split()[0]) for text in rollups)


def measure(program: pathlib.Path, size: int, dependencies: bool, probe: pathlib.Path, home: pathlib.Path) -> list[float]:
    events, file = home / "events", home / "growth.toml"
    events.write_bytes(b"")
    events.chmod(0o666)
    file.write_text(tree(size, dependencies, probe, events))
    sockets = ["--socket", str(home / "sock")]

    def timed(*command: str) -> float:
        began = time.monotonic()
        subprocess.run([program, *command], check=True, stdout=subprocess.DEVNULL)
        return (time.monotonic() - began) * 1000

    try:
        start = timed("run", "-d", str(file), "--state", str(home / "state"), *sockets)
        time.sleep(3)
        kills = [crash(events, number * (size // KILLS) + 1) for number in range(KILLS)]
        status = statistics.median(timed("status", *sockets) for _ in range(3))
        dry = statistics.median(timed("apply", "--dry-run", str(file), *sockets) for _ in range(3))
        _, first = starts(events)[0]
        stat = pathlib.Path(f"/proc/{first}/stat").read_text()
        used = memory(int(stat.rsplit(")", 1)[1].split()[1]))
        return [start, statistics.median(kills), status, dry, used, timed("shutdown", *sockets)]
    except BaseException:
        subprocess.run([program, "shutdown", *sockets], check=False, stdout=subprocess.DEVNULL)
        raise


def floor(size: int, probe: pathlib.Path, home: pathlib.Path) -> list[float]:
    """Start and stop of as many processes by a program that does nothing else."""
    events = home / "events"
    events.write_bytes(b"")
    began = time.monotonic()
    with subprocess.Popen([home / "floor", "super", probe, events, str(size), "sleep"]) as supervisor:
        while len(starts(events)) < size:
            if supervisor.poll() is not None or time.monotonic() - began > 60:
                sys.exit(f"the floor has not started {size} processes")
            time.sleep(0.01)
        # To the clock of the events, which is the monotonic one.
        start = max(at for at, _ in starts(events).values()) / 1e6 - began * 1000
        time.sleep(1)
        began = time.monotonic()
        supervisor.terminate()
        supervisor.wait()
        return [start, (time.monotonic() - began) * 1000]


def cells(figures: list[float], before: list[float]) -> list[str]:
    ratios = [f" (× {now / then:.1f})" for now, then in zip(figures, before, strict=True)] if before else [""] * len(figures)
    return [f"{value:.4g}{ratio}" for value, ratio in zip(figures, ratios, strict=True)]


def report(program: pathlib.Path, sizes: list[int], home: pathlib.Path) -> None:
    """Prints a row for each size and order. The factor in brackets compares a figure with that of the size before."""
    probe = home / "probe"
    for binary, source in ((probe, "probe_service.c"), (home / "floor", "floor.c")):
        subprocess.run(["cc", "-O2", "-static", "-o", binary, HERE / source], check=True)
    print("| services | " + " | ".join(FIGURES) + " |\n" + "|---" * (1 + len(FIGURES)) + "|", flush=True)
    for dependencies in (False, True):
        before: list[float] = []
        for size in sizes:
            figures = measure(program, size, dependencies, probe, home)
            how = "by dependencies" if dependencies else "a list"
            print(f"| {size}, {how} | " + " | ".join(cells(figures, before)) + " |", flush=True)
            before = figures
    before = []
    for size in sizes:
        figures = floor(size, probe, home)
        start, stop = cells(figures, before)
        print(f"| {size}, the floor | {start} | | | | | {stop} |", flush=True)
        before = figures
