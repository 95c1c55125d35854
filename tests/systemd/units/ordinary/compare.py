"""Runs ordinary random trees under woodward and as native units, with the same faults and the same administrator.

usage: compare.py SEED COUNT    Runs as root inside the systemd harness. COUNT is at most 100.

After each step, both sides must come to rest with the same outcome: the same processes kept, replaced or gone, the same
starts, hooks and served clients, the same process attributes, and the same open sockets.
"""

import os
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

from random_trees import PROGRAM, Child, Generator, write
from sides import SOCKET, Native, Side, Woodward, run

STEPS = 7
TIMEOUT = 300 * float(os.environ.get("WOODWARD_TEST_SCALE", "1"))
# woodward relates events that are less than a second apart, such as the exits of a service and its dependency.
QUIET = 1.3
# A service is on trial after a manual start or an apply, until it has been up for 10 s.
TRIAL = 12

Outcome = dict[str, object]


class Different(Exception):
    """The sides have come to different outcomes."""


class Deviated(Exception):
    """The sides differ as a named deviation describes, so the comparison of this tree ends."""


class Comparison:
    def __init__(self, seed: int) -> None:
        self.root = Generator(seed).root
        self.random = Random(-seed)
        self.native = Native(self.root, "native", "127.0.0.2")
        self.woodward = Woodward(self.root, "woodward", "127.0.0.3")
        self.sides: list[Side] = [self.native, self.woodward]

        self.steps: list[str] = []
        self.transcript: list[str] = []
        self.on_trial: list[Child] = []
        self.before: dict[tuple[Side, Child], tuple[int | None, int]] = {}
        self.states: dict[str, str] = {}
        # The child that is kept down during the current step, by a long backoff, an outage or a stop.
        self.held: Child | None = None
        self.last_victim: Child | None = None
        self.requested = -float(TRIAL)
        # The services that an operator has stopped, and those that may be parked after a trial.
        self.stopped: set[Child] = set()
        self.tried: set[Child] = set()

        for child in self.root.children:
            if child.id[0] == "m" and self.random.random() < 0.4:
                for side in self.sides:
                    side.of(child, "broken").touch()

    def workers(self) -> list[Child]:
        return [child for child in self.root.descendants() if not child.children]

    def running(self) -> list[Child]:
        return [child for child in self.workers() if all(side.pid(child) for side in self.sides)]

    def is_whole(self) -> bool:
        """Returns whether no child is down that the tree needs."""
        return all(self.states.get(child.path) == "up" for child in self.root.descendants() if child.id[0] not in "ej")

    # The comparison of outcomes

    def outcome(self, side: Side, is_exact: bool) -> Outcome:
        ignored = set() if len(self.steps) == 1 else {"order"}
        # A start of the root unit begins a new run of the tree, but `woodward start` continues the daemon's run.
        if f"start {self.root.id}" in self.transcript:
            ignored.add("command_on_restart")

        outcome: Outcome = {}
        for child in self.workers():
            pid, (old, lines) = side.pid(child), self.before.get((side, child), (None, 0))
            log = side.log(child)[lines:]

            if child.id[0] == "j":
                outcome[f"{child.id} has run"] = bool(side.log(child))
            elif child.is_lazy:
                # After a crash, systemd starts a lazy service at once, and woodward for its next client.
                outcome[f"{child.id} log"] = [word for word in log if word != "start"]
            else:
                outcome[child.id] = "gone" if pid is None else "kept" if pid == old else "new"
                outcome[f"{child.id} log"] = Counter(log) if is_exact else [word for word in log if word == "TWICE"]
                outcome[f"{child.id} facts"] = pid and side.facts(child, pid, ignored)

            if "listen" in child.keys and self.has_defined_sockets(child):
                outcome[f"{child.id} socket"] = side.socket_state(child)
        return outcome

    def has_defined_sockets(self, child: Child) -> bool:
        """Returns false where the deviation `sockets-while-down` applies."""
        state = self.states.get(child.path, "down")
        if state == "parked":
            return child not in self.tried
        return state in ["up", "backoff"] or child in self.stopped or self.states.get(self.root.id) == "parked"

    def is_at_rest(self, states: dict[str, str]) -> bool:
        held = self.held.path if self.held else ""
        retried = [child.path for child in self.root.descendants() if "retry_after" in child.keys or child.id[0] == "r"]
        is_tree_up = states.get(self.root.id) == "up"

        def is_busy(path: str, state: str) -> bool:
            is_retried = state == "parked" and path in retried and is_tree_up
            return path != held and "/j" not in path and (state in ["changing", "backoff"] or is_retried)

        return not any(is_busy(path, state) for path, state in states.items())

    def settle(self, is_exact: bool = True) -> None:
        """Waits until both sides have rested for a moment with the same outcome."""
        deadline, since = time.monotonic() + TIMEOUT, time.monotonic()
        last = None
        while True:
            time.sleep(0.35)
            self.states = self.woodward.states()
            native, woodward = (self.outcome(side, is_exact) for side in self.sides)

            if (native, woodward, self.states) != last or not self.is_at_rest(self.states):
                last, since = (native, woodward, self.states), time.monotonic()
            elif time.monotonic() - since >= QUIET and self.is_at_rest(states := self.native.states()):
                if native == woodward and all(self.outcome(side, is_exact) == native for side in self.sides):
                    return
                self.check_trial(states)
                self.check_group_waits(states)

            if time.monotonic() > deadline:
                keys = [key for key in native if native[key] != woodward.get(key)]
                lines = [f"{key}: native {native[key]}, woodward {woodward.get(key)}" for key in keys]
                raise Different("\n".join([*lines, f"native {self.native.states()}", f"woodward {self.states}"]))

    def check_trial(self, native: dict[str, str]) -> None:
        """Ends the comparison if a trial explains the difference."""
        for victim in self.on_trial:
            if (self.states.get(victim.path) == "parked") != (native.get(victim.path) == "parked"):
                raise Deviated("a trial that has ended on only one side")
            if self.states.get(self.root.id) != native.get(self.root.id):
                raise Deviated("a trial that has ended on only one side")

        # The trees have limits only outside restart groups, but a trial can park any service.
        for victim in self.tried:
            if self.states.get(victim.path) == "parked" and victim.parent and victim.parent.keys["strategy"] != "one_for_one":
                raise Deviated("parking-restarts-the-group")

    def check_group_waits(self, native: dict[str, str]) -> None:
        """Ends the comparison if only the units have started a member while a dependency of its group is down."""
        for group in self.root.children:
            is_held_back = any(self.states.get(f"{self.root.id}/{it}") != "up" for it in group.keys.get("after", []))
            if is_held_back and any(native.get(it.path) == "up" != self.states.get(it.path) for it in group.children):
                raise Deviated("weaker-after")

    def wait(self, what: str, condition: Callable[[Side], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT
        while not all(map(condition, self.sides)):
            if time.monotonic() > deadline:
                raise Different(f"only {[side.name for side in self.sides if condition(side)]}: {what}")
            time.sleep(0.1)

    # The actions

    def begin(self, step: str, *children: Child) -> None:
        self.steps.append(step)
        self.transcript.append(" ".join([step, *(child.id for child in children)]))
        self.before = {(side, child): (side.pid(child), len(side.log(child))) for side in self.sides for child in self.workers()}
        self.on_trial = []

    def signal(self, victims: list[Child], number: int) -> None:
        """Makes these services exit, unless they have exited already."""
        if time.monotonic() < self.requested + TRIAL:
            self.on_trial += victims
            self.tried.update(victims)

        for victim in victims:
            for side in self.sides:
                pid = self.before[side, victim][0]
                if pid and side.pid(victim) == pid:
                    try:
                        os.kill(pid, number)
                    except ProcessLookupError:
                        pass
        self.wait("the exit", lambda side: all(side.pid(it) != self.before[side, it][0] for it in victims))

    def request(self, verb: str, child: Child, is_exact: bool = True) -> None:
        self.begin(verb, child)
        self.stopped.discard(child)
        with ThreadPoolExecutor() as pool:
            native, woodward = pool.map(lambda side: side.command(verb, child), self.sides)
        if native and not woodward:
            raise Different(f"only the native command has failed: {native}")

        # The start of a supervisor does not wait for its children, which is the deviation `start-does-not-wait`.
        if woodward and not native and not child.children:
            raise Different(f"only woodward's command has failed: {woodward}")

        self.settle(is_exact)
        if verb in ["start", "restart", "apply"]:
            self.requested = time.monotonic()

    def crash(self, victim: Child) -> None:
        numbers: list[int] = [signal.SIGUSR2, signal.SIGUSR2, signal.SIGUSR1]
        # woodward counts a kill even if a dependency has restarted some time ago, which the units cannot see.
        numbers += [] if victim.has_dependencies else [signal.SIGKILL, signal.SIGTERM]
        numbers += [signal.SIGRTMIN] * ("restart_prevent_exit_status" in victim.keys)
        numbers += [signal.SIGRTMIN + 1] * 2 * ("restart_force_exit_status" in victim.keys)
        numbers += [signal.SIGALRM] * 4 * ("every" in victim.keys.get("health", {}) and self.is_whole() and not self.held)
        number = self.random.choice(numbers)

        self.begin("hang" if number == signal.SIGALRM else "crash", victim)
        self.transcript[-1] += f" by signal {number}"
        self.signal([victim], number)
        self.settle()

    def crash_one(self) -> bool:
        victims = [child for child in self.running() if child.id[0] != "b" and (not self.held or child.parent is self.root)]
        if not victims:
            return False
        if self.last_victim not in victims or self.random.random() < 0.4:
            self.last_victim = self.random.choice(victims)

        assert self.last_victim
        self.crash(self.last_victim)
        return True

    def send_clients(self) -> bool:
        served = [child for child in self.workers() if "listen" in child.keys and child is not self.held]
        served = [child for child in served if "autostart" not in child.keys and self.has_defined_sockets(child)]
        if not served:
            return False

        self.begin("clients")
        for child in served:
            native, woodward = (side.connect(child) for side in self.sides)
            if native != woodward:
                raise Different(f"only one side accepts a client of {child.id}")
        self.settle()
        return True

    def overlap_backoff(self) -> bool:
        slow = [child for child in self.running() if child.id[0] == "b"]
        if not slow or not self.is_whole():
            return False

        self.held = child = self.random.choice(slow)
        self.begin("backoff", child)
        self.signal([child], signal.SIGUSR2)
        # There is no backoff if a dependency is to blame, or the tree gives up.
        self.wait("the backoff", lambda side: side.states().get(child.path) in ["backoff", "up", "down", "parked"])
        self.settle()

        self.crash_one()
        self.held = None
        if self.states[self.root.id] == "up" and self.states[child.path] == "backoff":
            self.request(self.random.choice(["restart", "start"]), child)
        return True

    def overlap_outage(self) -> bool:
        child = self.root.children[0]
        if child.id[0] != "x" or not self.is_whole():
            return False

        self.held = child
        self.begin("outage", child)
        for side in self.sides:
            (side.directory / "outage").touch()
        self.wait("the outage", lambda side: side.states()[child.path] != "up")
        self.settle()

        self.crash_one()
        self.held = None
        self.begin("recovery", child)
        for side in self.sides:
            (side.directory / "outage").unlink()
        self.settle()
        return True

    def lose_dependency(self) -> bool:
        """Crashes or stops a service, after which all the services that depend on it exit."""
        def dependents(child: Child) -> list[Child]:
            return [it for it in child.dependents() if it in running and it.id[0] == "w" and "restart_with" not in it.keys]

        running = self.running()
        needed = [child for child in running if child.id[0] == "w" and dependents(child)]
        if not needed or not self.is_whole() or self.root.keys["strategy"] != "one_for_one":
            return False
        child = max(needed, key=lambda it: len(dependents(it)))
        if child.parent is not self.root:
            return False

        if self.random.random() < 0.5:
            self.begin("cascade", child)
            self.signal([child], signal.SIGUSR2)
            # These dependents can run without the service. If woodward saw them exit first, they would outlive its parking.
            if "limit" in child.keys:
                self.settle(is_exact=False)
            self.signal(dependents(child), signal.SIGUSR2)
            self.settle(is_exact=False)
            return True

        self.request("stop", child)
        running = self.running()
        self.begin("cascade", *dependents(child))
        self.signal(dependents(child), signal.SIGUSR2)
        self.settle()

        waiting = [it for it in dependents(child) if child.id in it.keys["after"] and "listen" not in it.keys]
        waiting = [it for it in waiting if self.states[it.path] not in ["up", "parked"]]
        verb = self.random.choice(["start", "restart", "stop"])
        if waiting:
            self.request(verb, waiting[0])
        self.request("start", child)
        if waiting and verb == "stop":
            self.request("start", waiting[0])
        return True

    def flat_services(self) -> list[Child]:
        """Returns the running services whose stop affects no restart group."""
        if not self.is_whole() or self.root.keys["strategy"] != "one_for_one":
            return []
        return [child for child in self.running() if child.parent is self.root and child.id[0] in "wb"]

    def make_typo(self) -> bool:
        """Restarts a service with a broken configuration, works on the parked service, and repairs it."""
        if not (chosen := self.flat_services()):
            return False
        child = self.random.choice(chosen)

        self.tried.add(child)
        for side in self.sides:
            side.of(child, "broken").touch()
        self.request("restart", child)
        self.request(self.random.choice(["start", "restart", "stop"]), child)

        for side in self.sides:
            side.of(child, "broken").unlink()
        self.request("start", child)
        return True

    def stop_and_start(self) -> bool:
        """Stops a service, and sends it a client before it starts again."""
        if not (chosen := self.flat_services()):
            return False
        child = max(chosen, key=lambda it: "listen" in it.keys)

        self.request("stop", child)
        self.stopped.add(child)
        self.send_clients()
        self.request("start", child)
        return True

    def restart(self) -> bool:
        chosen = [child for child in self.root.descendants() if child.id[0] in "wrs"]
        if not chosen or not self.is_whole():
            return False
        self.request("restart", self.random.choice(chosen))
        return True

    def reload(self) -> bool:
        chosen = [child for child in self.running() if "reload" in child.keys]
        if chosen:
            self.request("reload", self.random.choice(chosen))
        return bool(chosen)

    def tidy_up(self) -> bool:
        self.request(self.random.choice(["reset-failed", "reset-failed", "daemon-reload"]), self.root)
        return True

    def repair(self) -> bool:
        """Starts a child that is parked, or that is only started manually."""
        def is_repairable(child: Child) -> bool:
            state = self.states.get(child.path)
            is_manual = "autostart" in child.keys and state == "down" and self.is_whole()
            return is_manual or state == "parked" and all(self.states.get(f"{self.root.id}/{it}") == "up" for it in child.keys.get("after", []))

        child = next(filter(is_repairable, self.root.children), None)
        if child:
            for side in self.sides:
                side.of(child, "broken").unlink(missing_ok=True)
            self.request("start", child)
        return child is not None

    def deploy(self) -> bool:
        """Renames a service on which no other depends, or changes the files of a service."""
        running = [child for child in self.running() if not child.is_lazy and "autostart" not in child.keys]
        if not running or not self.is_whole() or self.root.keys["strategy"] != "one_for_one":
            return False

        # Only `units apply` restarts a temporary service that has changed; see docs/reference/unit-deviations.md.
        changed = [child for child in running if "files" in child.keys and child.keys.get("restart") != "temporary"]
        leaves = [child for child in running if child.parent is self.root and not child.dependents()]
        if changed:
            for side in self.sides:
                side.of(changed[0], "code").write_text(str(len(self.steps)))
        elif leaves:
            self.rename(leaves[-1])
        else:
            return False

        self.request("apply", self.root)
        return True

    def rename(self, child: Child) -> None:
        """Replaces a service by one that keeps its addresses and files. The old one would block them if it ran on."""
        child.suffix += "n"
        for side in self.sides:
            write(self.root, side.directory, side.host)

    def run(self) -> None:
        self.begin("begin")
        self.before = {}
        self.native.command("start", self.root)
        self.settle()

        actions = [self.crash_one] * 4 + [self.send_clients, self.overlap_backoff, self.overlap_outage] * 2
        actions += [self.lose_dependency] * 3 + [self.restart, self.reload, self.tidy_up, self.repair, self.deploy]
        actions += [self.make_typo, self.make_typo, self.stop_and_start]
        while len(self.steps) <= STEPS:
            if self.states[self.root.id] != "up":
                self.request("start", self.root)
            elif "parked" in self.states.values() and self.steps[-1] in ["begin", "crash"]:
                self.send_clients()
                self.tidy_up()
            else:
                self.random.choice(actions)()

        self.request("stop", self.root)

    def report(self) -> tuple[str, str]:
        """Runs the comparison, and returns its verdict and the details."""
        try:
            self.run()
        except Deviated as name:
            return f"ended by {name}", ""
        except Different as difference:
            journal = run("journalctl", "--output=short-monotonic", "--lines=60", f"--unit={self.root.id}[.-]*").stdout
            events = run("woodward", "events", "--socket", SOCKET, self.root.id).stdout.splitlines()[-60:]
            return "wrong", "\n".join([f"==== {self.root.text()}", *self.transcript, str(difference), journal, *events])
        finally:
            for side in self.sides:
                side.command("stop", self.root)
        return "same", ""


def check(*command: str) -> str:
    result = run(*command)
    assert result.returncode == 0, f"{command}: {result.stdout}"
    return result.stdout


def main(seed: int, count: int) -> int:
    check("cc", "-O1", "-static", "-o", PROGRAM, str(Path(__file__).with_name("service.c")))
    Path("/tmp/shared").touch()
    comparisons = [Comparison(number) for number in range(seed, seed + count)]

    for comparison in comparisons:
        report = check("woodward", "units", "generate", str(comparison.native.file), "-o", "/etc/systemd/system")
        assert "supervised" not in report, report
    check("systemctl", "daemon-reload")

    files = [str(comparison.woodward.file) for comparison in comparisons]
    # Without a tree that keeps running, woodward would exit when the others have given up.
    Path("/srv/idle.toml").write_text('id = "idle"\n[[child]]\nid = "a"\ncommand = "sleep infinity"\n')
    daemon = ["woodward", "run", "--socket", SOCKET, "--state", "/run/compared", "/srv/idle.toml", *files]
    check("systemd-run", "--unit=compared", "--property=Delegate=yes", "--setenv=INHERITED=yes", *daemon)
    check("woodward", "is-up", "--socket", SOCKET, "--wait=10m", "idle")

    with ThreadPoolExecutor(count) as pool:
        results = list(pool.map(Comparison.report, comparisons))

    print(*(details for _, details in results if details), sep="\n")
    print("trees:", dict(Counter(verdict for verdict, _ in results)))
    print("steps:", dict(Counter(step for comparison in comparisons for step in comparison.steps)))
    return any(verdict == "wrong" for verdict, _ in results)


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), int(sys.argv[2])))
