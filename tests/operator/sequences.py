"""Runs seeded sequences of commands, each against a woodward of its own, and reports those that break a promise."""

import abc
import argparse
import concurrent.futures
import contextlib
import json
import os
import pathlib
import random
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable
from typing import Any

TIMEOUT = 60 * float(os.environ.get("WOODWARD_TEST_SCALE", "1"))


class Violation(Exception):
    """woodward did not keep a promise."""


def require(holds: object, message: str) -> None:
    if not holds:
        raise Violation(message)


class Harness(abc.ABC):
    """One woodward that runs the file `t.toml` in a directory of its own."""

    def __init__(self, program: str, seed: int, directory: pathlib.Path) -> None:
        self.program = program
        self.directory = directory
        self.rng = random.Random(seed)
        self.log: list[str] = []
        self.commands = 0
        self.environment = {
            "PATH": os.environ["PATH"],
            "WOODWARD_SOCKET": str(directory / "sock"),
            "WOODWARD_SETTINGS": "/dev/null",
            "OPERATOR": str(directory),
        }
        self.keeper: subprocess.Popen[bytes] | None = None

    @abc.abstractmethod
    def play(self) -> None:
        """Runs the sequence, and raises `Violation` at the first broken promise."""

    def close(self) -> None:
        """Releases everything before the directory is removed."""
        self.clean_up()

    def launch(self) -> None:
        with (self.directory / "output").open("wb") as output:
            self.keeper = subprocess.Popen(
                [self.program, "run", "t.toml", "--socket", "sock", "--state", "state"],
                env=self.environment, cwd=self.directory, stdin=subprocess.DEVNULL, stdout=output, stderr=output,
            )

    def is_ours(self, pid: int | str) -> bool:
        try:
            return f"OPERATOR={self.directory}".encode() in pathlib.Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
        except OSError:
            return False

    def has_exited(self) -> bool:
        return self.keeper is None or self.keeper.poll() is not None

    def call(self, *args: str) -> subprocess.CompletedProcess[str]:
        try:
            return subprocess.run(
                [self.program, *args], env=self.environment, cwd=self.directory, stdin=subprocess.DEVNULL,
                capture_output=True, text=True, timeout=TIMEOUT, check=False,
            )
        except subprocess.TimeoutExpired:
            raise Violation(f"`{' '.join(args)}` did not return") from None

    def command(self, *args: str) -> bool:
        """Runs a command that changes something and returns whether it exited with 0."""
        self.commands += 1
        self.log.append(f"$ woodward {' '.join(args)}")
        result = self.call(*args)
        self.log.append(f"{result.stdout}{result.stderr}exit {result.returncode}")
        require(result.returncode in (0, 1, 64, 69, 75), f"unexpected exit code {result.returncode}")
        require(result.returncode == 0 or result.stderr.strip(), "a command failed without an error message")
        return result.returncode == 0

    def eventually(self, check: Callable[[], None], timeout: float = TIMEOUT) -> None:
        """Repeats a check until it passes. Surfaces are read one after another, so they need only agree once the tree is at rest."""
        start = time.monotonic()
        while True:
            try:
                return check()
            except Violation:
                elapsed = time.monotonic() - start
                if elapsed > timeout:
                    raise
                time.sleep(min(0.02 + elapsed / 3, 1))

    def rows(self) -> dict[str, Any]:
        status = self.call("status", "--json")
        require(status.returncode == 0, f"status failed: {status.stderr}")
        return {row["path"]: row for row in json.loads(status.stdout)}

    def wait_for_exit(self, pid: int) -> None:
        self.eventually(lambda: require(not os.path.exists(f"/proc/{pid}"), f"process {pid} was not reaped"))

    def kill_daemon(self) -> None:
        assert self.keeper
        for pid in pathlib.Path(f"/proc/{self.keeper.pid}/task/{self.keeper.pid}/children").read_text().split():
            with contextlib.suppress(OSError):
                if pathlib.Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[1:2] == [b"daemon"]:
                    self.log.append("SIGKILL to the daemon")
                    os.kill(int(pid), signal.SIGKILL)
                    self.wait_for_exit(int(pid))

    def clean_up(self) -> None:
        if self.keeper:
            self.keeper.terminate()
            try:
                self.keeper.wait(TIMEOUT)
            except subprocess.TimeoutExpired:
                for pid in filter(self.is_ours, filter(str.isdigit, os.listdir("/proc"))):
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(int(pid), signal.SIGKILL)
                self.keeper.wait()


def play(kind: type[Harness], program: str, seed: int) -> tuple[int, str | None]:
    """Returns the number of commands in the sequence, and a report if it failed."""
    with tempfile.TemporaryDirectory(prefix="woodward-operator") as directory:
        sequence = kind(program, seed, pathlib.Path(directory).resolve())
        try:
            sequence.play()
            return sequence.commands, None
        except Violation as violation:
            tree = (sequence.directory / "t.toml").read_text()
            status = sequence.call("status", "--all", "--state", "state").stdout
            events = sequence.call("events", "--state", "state").stdout.splitlines()[-25:]
            output = (sequence.directory / "output").read_text().splitlines()[-5:]
            parts = [f"==== seed {seed}: {violation}", tree, *sequence.log, status, *events, *output]
            return sequence.commands, "\n".join(parts)
        finally:
            sequence.close()


def main(kind: type[Harness], description: str | None) -> int:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first sequence")
    parser.add_argument("--count", type=int, default=2000, help="the number of sequences")
    parser.add_argument("--jobs", type=int, default=6, help="the number of sequences that run at a time")
    args = parser.parse_args()

    commands = failures = 0
    with concurrent.futures.ThreadPoolExecutor(args.jobs) as pool:
        for count, report in pool.map(lambda seed: play(kind, args.program, seed), range(args.seed, args.seed + args.count)):
            commands += count
            if report:
                failures += 1
                print(report, flush=True)

    print(f"{args.count} sequences from seed {args.seed}, {commands} commands, {failures} failed")
    return 1 if failures else 0
