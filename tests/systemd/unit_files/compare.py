"""Runs sets of units under systemd and as imported trees, and compares how often each service starts.

Usage, inside a test systemd: compare.py COUNT

The fixed sets and COUNT seeded sets each go through the same events: a boot, two runs of each job whose timer is
active, and one crash of each service that restarts. The counts must agree after every event, except for the services
that the import reports. The timers are due far in the future and the test triggers their jobs, so load cannot change
a count.
"""

import os
import random
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import tomllib

WORK = Path("/run/compare")
LOG = WORK / "log"
TIMEOUT = 60 * float(os.environ.get("WOODWARD_TEST_SCALE", "1"))
PROGRAM = f"""#!/bin/sh
echo $$ >>{LOG}/$1
case $2 in
service) systemd-notify --ready; exec sleep 10000 ;;
failing) exit 1 ;;
esac
"""
KINDS = {
    "service": "Type=notify\nNotifyAccess=all",
    "restarting": "Type=notify\nNotifyAccess=all\nRestart=always",
    "step": "Type=oneshot",
    "setup": "Type=oneshot\nRemainAfterExit=yes",
    "job": "Type=oneshot",
}
Counts = dict[str, int]


@dataclass
class Unit:
    """A service. It is ordered after each unit in `on`, which maps a name to `Wants`, `Requires` or `After`."""

    name: str
    kind: str
    on: dict[str, str] = field(default_factory=dict)
    enabled: bool = False
    fails: bool = False


# The import must reproduce these sets without reporting a difference.
FIXED = [
    [Unit("warm", "setup", fails=True), Unit("web", "service", {"warm": "Wants"}, enabled=True)],
    [Unit("migrate", "setup", fails=True), Unit("web", "service", {"migrate": "Requires"}, enabled=True)],
    [Unit("dump", "step"), Unit("upload", "job", {"dump": "Requires"}, enabled=True)],
    [Unit("clean", "step", fails=True), Unit("web", "restarting", {"clean": "Wants"}, enabled=True)],
    [Unit("rescue", "service"), Unit("report", "job"), Unit("web", "service", {"rescue": "After"}, enabled=True)],
]


def generate(seed: int) -> list[Unit]:
    chance = random.Random(seed)
    units: list[Unit] = []
    for number in range(chance.randint(3, 6)):
        kind = chance.choice(list(KINDS))
        earlier = [unit for unit in units if chance.random() < (0.1 if unit.kind == "job" else 0.4)]
        on = {unit.name: chance.choice(["Wants", "Requires", "After"]) for unit in earlier}
        fails = kind in ("step", "setup", "job") and chance.random() < 0.35
        units.append(Unit(f"u{number}", kind, on, chance.random() < 0.5, fails))
    units[-1].enabled = True
    return units


def run(*command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=TIMEOUT + 120)


def wait(condition: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True


class Comparison:
    def __init__(self, name: str, units: list[Unit]) -> None:
        self.name, self.units = name, units
        self.directory = WORK / name
        self.directory.mkdir()
        self.report = ""
        # Each event has a verb, the unit that it applies to, and the counts under systemd afterwards.
        self.events: list[tuple[str, str, Counts]] = []
        wanted = [f"{name}-{unit.name}.service" for unit in units if unit.enabled and unit.kind != "job"]
        (self.directory / f"{name}.target").write_text(f"[Unit]\nWants={' '.join(wanted)}\n")
        for unit in units:
            self.write(unit)

    def write(self, unit: Unit) -> None:
        lines = [f"{key}={self.name}-{other}.service" for other, how in unit.on.items() for key in {how, "After"}]
        mode = "failing" if unit.fails else "service" if "notify" in KINDS[unit.kind] else "once"
        text = ["[Unit]", "StartLimitIntervalSec=0", *sorted(lines), "[Service]", KINDS[unit.kind]]
        text.append(f"ExecStart=/bin/sh {WORK}/program {unit.name} {mode}\n")
        (self.directory / f"{self.name}-{unit.name}.service").write_text("\n".join(text))
        if unit.kind == "job":
            install = f"[Install]\nWantedBy={self.name}.target\n" if unit.enabled else ""
            timer = f"[Timer]\nOnCalendar=2190-01-01\n{install}"
            (self.directory / f"{self.name}-{unit.name}.timer").write_text(timer)

    def pids(self, name: str) -> list[str]:
        return (LOG / name).read_text().split() if (LOG / name).exists() else []

    def counts(self) -> Counts:
        return {unit.name: len(self.pids(unit.name)) for unit in self.units}

    def crash(self, name: str) -> None:
        for pid in self.pids(name)[-1:]:
            if Path("/proc", pid).exists():
                os.kill(int(pid), signal.SIGKILL)

    def crash_unit(self, name: str) -> None:
        """Crashes a service under systemd, and waits until systemd has noticed."""
        show = ("systemctl", "show", "-P", "MainPID", f"{self.name}-{name}")
        before = run(*show).stdout
        self.crash(name)
        assert wait(lambda: run(*show).stdout != before), f"systemd does not notice the crash of {name}"

    def is_idle(self) -> bool:
        # The row of a unit also shows the type of its queued job, so one query covers both.
        rows = run("systemctl", "list-units", "--all", "--plain", "--no-legend", f"{self.name}*").stdout
        return not re.search(r"activating|start|stop", rows)

    def record(self, verb: str, name: str) -> None:
        assert wait(self.is_idle), f"systemd does not finish the {verb} of {self.name}-{name}"
        self.events.append((verb, name, self.counts()))

    def under_systemd(self) -> None:
        run("systemctl", "start", f"{self.name}.target")
        self.record("boot", "")
        for unit in self.units:
            full = f"{self.name}-{unit.name}"
            if unit.kind == "job" and run("systemctl", "is-active", f"{full}.timer").returncode == 0:
                for _ in range(2):
                    run("systemctl", "start", f"{full}.service")
                    self.record("run", unit.name)
            elif unit.kind == "restarting" and run("systemctl", "is-active", full).returncode == 0:
                self.crash_unit(unit.name)
                self.record("crash", unit.name)
        run("systemctl", "stop", f"{self.name}.target", f"{self.name}-*")

    def reported(self) -> set[str]:
        """Returns the services for which the import reports a difference, and the services that this can affect."""
        differences = r"left: |note: the tree (?:starts|leaves) |note: .*hook is retried"
        lines = re.findall(rf"^(?:\S+, )*\S+: (?:{differences})|^\w+ \(approximately\).*", self.report, re.MULTILINE)
        names = set(re.findall(rf"{self.name}-(\w+)", "\n".join(lines)))
        for unit in self.units:
            if any(other in names and how == "Requires" for other, how in unit.on.items()):
                names.add(unit.name)
        hooks = re.findall(rf"{self.name}-(\w+).service: note: {self.name}-(\w+).service runs before", self.report)
        return names | {step for user, step in hooks if user in names}

    def as_tree(self) -> str | None:
        """Replays the events in the imported tree, and returns the first difference that was not reported."""
        file, socket = WORK / f"{self.name}.toml", f"--socket={WORK}/{self.name}.socket"
        files = sorted(str(path) for path in self.directory.iterdir())
        self.report = run("woodward", "units", "import", *files, "-o", str(file)).stderr
        if not file.exists():
            return "the import fails"
        jobs = scheduled_jobs(tomllib.loads(file.read_text()), "")
        compared = {unit.name for unit in self.units} - self.reported()
        triggered = {name for verb, name, _ in self.events if verb == "run"}
        scheduled = {name.removeprefix(f"{self.name}-") for name in jobs}
        if (triggered ^ scheduled) & compared:
            return f"systemd schedules {triggered}, and the tree schedules {scheduled}"
        command = ["woodward", "run", str(file), socket, f"--state={WORK}/{self.name}.state"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as daemon:
            try:
                assert wait(lambda: run("woodward", "status", socket).stdout != ""), "woodward does not start"
                for verb, name, expected in self.events:
                    if verb == "run" and name in scheduled:
                        run("woodward", "start", socket, jobs[f"{self.name}-{name}"])
                    elif verb == "crash":
                        self.crash(name)
                    if not self.reaches(expected, compared):
                        status = run("woodward", "status", socket).stdout
                        return f"after {verb} {name}: systemd {expected}, tree {self.counts()}\n{status}"
            finally:
                daemon.terminate()
        return None

    def reaches(self, expected: Counts, compared: set[str]) -> bool:
        """Waits for the expected counts, and then gives a surplus start some time to show."""
        wait(lambda: all(self.counts()[name] >= expected[name] for name in compared))
        time.sleep(0.3)
        return all(self.counts()[name] == expected[name] for name in compared)


def scheduled_jobs(node: dict[str, object], above: str) -> dict[str, str]:
    """Returns the path of each job at or below a node that is not suspended, by its id."""
    path = f"{above}{node['id']}"
    found = {str(node["id"]): path} if "schedule" in node and node.get("autostart", True) else {}
    children = node.get("child")
    for child in children if isinstance(children, list) else []:
        found |= scheduled_jobs(child, f"{path}/")
    return found


def clear_log() -> None:
    shutil.rmtree(LOG, ignore_errors=True)
    LOG.mkdir()


def main() -> int:
    WORK.mkdir()
    (WORK / "program").write_text(PROGRAM)
    fixed = [Comparison(f"fixed{number}x", units) for number, units in enumerate(FIXED)]
    seeded = [Comparison(f"seed{seed}x", generate(seed)) for seed in range(1, int(sys.argv[1]) + 1)]
    for comparison in fixed + seeded:
        shutil.copytree(comparison.directory, "/etc/systemd/system", dirs_exist_ok=True)
    timers = [path.name for path in WORK.glob("*/*.timer") if "[Install]" in path.read_text()]
    assert run("systemctl", "enable", *timers).returncode == 0
    failures = 0
    for comparison in fixed + seeded:
        clear_log()
        comparison.under_systemd()
        clear_log()
        difference = comparison.as_tree()
        if comparison in fixed and comparison.reported():
            difference = "the import reports a difference"
        if difference:
            failures += 1
            print(f"{comparison.name}: {difference}", *comparison.units, comparison.report, sep="\n", flush=True)
    total = sum(len(comparison.units) for comparison in seeded)
    reported = sum(len(comparison.reported()) for comparison in seeded)
    print(f"{failures} sets differ; the import reports {reported} of the {total} seeded services")
    # An import that reported every service would pass without being compared.
    return int(failures > 0 or 2 * reported > total)


if __name__ == "__main__":
    sys.exit(main())
