#!/usr/bin/python3
"""Analyses the alerts in STATE/pending, and deletes each alert once its result is on disk.

work.py run STATE WORKER COMMAND...   runs COMMAND for each alert, which is its input; its output is the result
work.py check STATE WORKER SECONDS    fails if the disk is full, or if the worker has been stuck for SECONDS
work.py check-failed STATE            fails if an alert was set aside

Every step can be repeated, and nothing on the disk is locked, so a frozen host does not hold up its successor.
"""

import contextlib
import hashlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import spool

TRIES = 3


class Worker:
    def __init__(self, state: Path, worker: str, command: list[str]) -> None:
        self.state = state
        self.progress = state / "progress" / worker
        self.command = command
        # Only the tries since the last boot or takeover count, so a lost host is not held against an alert.
        boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="utf-8").strip()
        self.try_line = f"{boot} {os.environ.get('FENCING_TOKEN', '')}\n"
        self.reported: set[str] = set()

    def analyse(self, name: str) -> None:
        """Raises CalledProcessError if the analysis fails, and OSError if its result cannot be stored."""
        with (
            (self.state / "pending" / name).open("rb") as alert,
            spool.create(self.state, "results", name) as result,
            # The pipe makes write errors visible here even if the analysis ignores them.
            subprocess.Popen(self.command, stdin=alert, stdout=subprocess.PIPE) as analysis,
        ):
            assert analysis.stdout
            try:
                shutil.copyfileobj(analysis.stdout, result)
                status = analysis.wait()
            finally:
                analysis.kill()
            if status != 0:
                spool.require_room(self.state)
                raise subprocess.CalledProcessError(status, self.command)

    def try_once(self, name: str) -> None:
        tries = self.state / "tries" / name
        earlier = tries.read_bytes() if tries.exists() else b""
        if earlier.count(self.try_line.encode()) >= TRIES:
            (self.state / "pending" / name).rename(self.state / "failed" / name)
            tries.unlink()
            print(f"{name} is set aside after {TRIES} tries")
            return

        # The try is recorded first, because the alert may kill this worker.
        spool.require_room(self.state)
        with tries.open("a", encoding="utf-8") as file:
            file.write(self.try_line)
        try:
            self.analyse(name)
        except subprocess.CalledProcessError as error:
            print(f"cannot analyse {name}: {error}")
        except (OSError, SystemExit):
            # A full disk and a planned stop are not the fault of the alert.
            os.truncate(tries, len(earlier))
            raise

    def handle(self, name: str) -> None:
        alert, result = self.state / "pending" / name, self.state / "results" / name
        if alert.exists() and not result.exists():
            self.try_once(name)
        if result.exists():
            spool.sync(result.parent)
            (self.state / "tries" / name).unlink(missing_ok=True)
            alert.unlink(missing_ok=True)

    def claim(self, lock: socket.socket, name: str) -> bool:
        """Keeps the other workers of this host away from an alert. Linux frees the address when the socket is closed."""
        try:
            lock.bind(b"\0integral-" + hashlib.sha256(bytes(self.state / name)).hexdigest().encode())
        except OSError:
            return False
        return True

    def oldest_first(self) -> list[str]:
        arrivals = {}
        for alert in (self.state / "pending").iterdir():
            with contextlib.suppress(FileNotFoundError):
                arrivals[alert.name] = alert.stat().st_mtime
        return sorted(arrivals, key=arrivals.__getitem__)

    def work(self) -> None:
        """Makes one pass over the queue."""
        errors: set[str] = set()
        for name in self.oldest_first():
            try:
                with socket.socket(socket.AF_UNIX) as lock:
                    if self.claim(lock, name):
                        self.handle(name)
                        self.progress.touch()
            except OSError as error:
                reason = error.strerror or str(error)
                if reason not in self.reported | errors:
                    print(f"{name} has to wait: {error}")
                errors.add(reason)

        self.reported = errors
        if not errors:
            with contextlib.suppress(OSError):
                self.progress.touch()

    def run(self) -> None:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        with contextlib.suppress(OSError):
            self.progress.touch()
        print("worker ready")
        while True:
            self.work()
            time.sleep(0.2)


def check(state: Path, worker: str, longest: float) -> None:
    try:
        spool.require_room(state)
    except OSError as error:
        sys.exit(f"cannot write to {state}: {error.strerror}")

    stuck = time.time() - (state / "progress" / worker).stat().st_mtime
    if stuck > longest:
        sys.exit(f"the worker has finished no alert for {stuck:.0f} seconds")


def check_failed(state: Path) -> None:
    names = sorted(os.listdir(state / "failed"))
    if names:
        sys.exit(f"alerts set aside in {state / 'failed'}: {len(names)}, such as {names[0]}")


def main() -> None:
    match sys.argv[1:]:
        case ["run", state, worker, *command] if command:
            Worker(Path(state).resolve(), worker, command).run()
        case ["check", state, worker, seconds]:
            check(Path(state), worker, float(seconds))
        case ["check-failed", state]:
            check_failed(Path(state))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
