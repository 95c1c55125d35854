"""Mixes rollouts, rollbacks, moves, reboots, power cuts and etcd outages at random, while a witness checks the services."""

import collections
import itertools
import math
import os
import random
import signal
import time
from dataclasses import dataclass

from harness import (
    ANTENNAS,
    CENTRAL,
    CONSOLE,
    FAILOVER,
    MACHINES,
    TIMEOUT,
    Site,
    expect,
    wait,
    write,
)

NODES = [*CENTRAL, *ANTENNAS[:3]]
HOSTS = [*NODES, CONSOLE]
FAILBACK_SECONDS = 4
# Some pauses between two actions are longer than the lease.
PAUSES = [0, 0, 1, 3, 12]


class MarkerSite(Site):
    """A smaller site with failsafe mode and automatic failback, whose services are the script `marker`."""

    hosts = tuple(HOSTS)

    def write_trees(self) -> None:
        write(self.work / "marks", "")
        write(self.work / "failsafe.key", os.urandom(32).hex())
        (self.work / "failsafe.key").chmod(0o600)
        self.write_release(1)

    def write_release(self, release: int) -> None:
        failback = f'{{ steady = "{FAILBACK_SECONDS}s", quiet = "{FAILBACK_SECONDS}s", flap = "10s" }}\nfailsafe = true'
        central = 'id = "core"\n' + FAILOVER.replace('"manual"', failback)
        antenna = 'id = "antenna"\n[[child]]\nid = "manager"\nkind = "external"\nready = { service = "core/manager" }\n'
        for host in NODES:
            head, service = (central, "manager") if host in CENTRAL else (antenna, host)
            child = f'[[child]]\nid = "{service}"\ncommand = "{self.work}/marker {service} {release}"\nready = {{ log = "ready" }}\n'
            write(self.trees / host / "site.toml", f"# {release}\n{head}{child}")

    def extra_settings(self, host: str) -> str:
        settings = f'failsafe_address = "{MACHINES[host][1]}:7421"\nfailsafe_key_file = "{self.work}/failsafe.key"\n'
        return settings if host in CENTRAL else ""

    def installed(self, host: str) -> int:
        """Returns the release on a host's disk."""
        return int(self.bed("exec", MACHINES[host][0], "--", "cat", "/etc/woodward/trees/site.toml").split()[1])

    def running(self) -> dict[str, int]:
        """Returns the release of each host that runs a service."""
        marker = [f"{self.work}/marker"]
        return {process.host: int(arguments[3]) for process, arguments in self.processes() if arguments[1:2] == marker}

    def signal_etcd(self, number: signal.Signals) -> None:
        for process, arguments in self.processes():
            if arguments[0] == "etcd":
                os.kill(process.pid, number)

    def print_services(self) -> None:
        print("--- marks", *(self.work / "marks").read_text().splitlines()[-30:], sep="\n", flush=True)
        self.woodward("status", "-H", ",".join(NODES), succeeds=None)


@dataclass(frozen=True)
class Mark:
    at: float
    what: str
    host: str
    service: str
    release: int


class Witness:
    """Compares what the services have recorded with what the operator has ordered."""

    def __init__(self, site: MarkerSite) -> None:
        self.site = site
        # For each host, the releases that it may start from each time on.
        self.ordered = {host: [(0.0, {1})] for host in NODES}
        # The periods in which a command was taking the group off its node.
        self.handovers: list[tuple[float, float]] = []
        self.power_cuts = [0.0]
        self.announced_failovers = 0

    def order(self, host: str, releases: set[int], since: float) -> None:
        self.ordered[host].append((since, releases))

    def allowed(self, host: str, at: float = math.inf) -> set[int]:
        return next(releases for since, releases in reversed(self.ordered[host]) if since <= at)

    def check(self) -> None:
        """Checks the whole run so far. The central hosts must be up."""
        lines = [line.split() for line in (self.site.work / "marks").read_text().splitlines()]
        marks = [Mark(float(at), what, host, service, int(release)) for at, what, host, service, release in lines]
        starts = [mark for mark in marks if mark.what == "start"]

        for mark in marks:
            expect(mark.what != "overlap", f"no service to run twice: {mark}")
        for mark in starts:
            expect(mark.release in self.allowed(mark.host, mark.at), f"only a release that was ordered: {mark}")
        for cut in self.power_cuts:
            first = next(mark for mark in starts if mark.at > cut)
            expect(first.service == "manager", f"the manager to start first after a power cut: {first}")

        self.check_moves([mark for mark in marks if mark.service == "manager"])

    def check_moves(self, marks: list[Mark]) -> None:
        self.announced_failovers = 0
        for old, new in itertools.pairwise(marks):
            if new.what != "start" or new.release == old.release or new.host == old.host:
                continue
            if new.release in self.allowed(old.host, new.at):
                continue

            # A service that has recorded its stop was healthy. One that has lost its host or its lease records nothing.
            is_ordered = any(begin <= old.at <= end for begin, end in self.handovers)
            expect(old.what != "stop" or is_ordered, f"no automatic move of a healthy group to another release: {old}, {new}")
            expect(self.is_announced(old, new), f"a release_changed event for {new}")
            self.announced_failovers += 1

    def is_announced(self, old: Mark, new: Mark) -> bool:
        since, until = (time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(at)) for at in (old.at, new.at + 5))
        events = self.site.woodward("events", "--json", "--since", since, "--until", until, host=new.host, show=False)
        return '"release_changed"' in events


class Mixer:
    """Plays both the operator and the faults. Commands may fail only if there was a fault since the last recovery."""

    def __init__(self, site: MarkerSite, seed: int) -> None:
        self.site = site
        self.random = random.Random(seed)
        self.witness = Witness(site)
        self.off = set(HOSTS)
        self.is_disturbed = True
        self.release = 1
        # The newest release that has reached each host, even if it was rolled back.
        self.reached = dict.fromkeys(NODES, 1)
        self.counts: collections.Counter[str] = collections.Counter()

    def up(self, hosts: list[str]) -> list[str]:
        return [host for host in hosts if host not in self.off]

    def power(self, action: str, *hosts: str) -> None:
        print(f"{time.time():.1f}: {action} {' '.join(hosts)}", flush=True)
        self.is_disturbed = True
        self.site.power(action, *hosts)
        self.off = self.off - set(hosts) if action == "boot" else self.off | set(hosts)

    def command(self, *arguments: str) -> bool:
        if CONSOLE in self.off:
            self.power("boot", CONSOLE)
        limits = ["--timeout", "15s", "--host-timeout", "8s"] if self.is_disturbed else []
        succeeded = self.site.execute(*arguments, *limits).returncode == 0
        self.counts["successful commands" if succeeded else "failed commands"] += 1
        return succeeded

    def deploy(self, hosts: list[str], *arguments: str) -> dict[str, int] | None:
        """Runs `apply` or `rollback`. If it succeeds, returns the release on each host."""
        began = time.time()
        succeeded = self.command(*arguments, "-H", ",".join(hosts), "--keep-going")
        expect(succeeded or self.is_disturbed, "the command to succeed on a healthy site")
        expect(not succeeded or self.off.isdisjoint(hosts), "no success while a selected host is off")

        installed = {host: self.site.installed(host) for host in self.up(hosts)}
        for host, release in installed.items():
            self.reached[host] = max(self.reached[host], release)
            # A host may still finish a command that has timed out.
            self.witness.order(host, self.witness.allowed(host) | {release}, began)
            if succeeded:
                self.witness.order(host, {release}, time.time())

        if not succeeded:
            return None
        running = self.site.running()
        expect(all(running.get(host, release) == release for host, release in installed.items()), f"{installed}, not {running}")
        return installed

    def apply(self, hosts: list[str]) -> None:
        if installed := self.deploy(hosts, "apply", "trees"):
            expect(set(installed.values()) == {self.release}, f"release {self.release}, not {installed}")

    def rollout(self) -> None:
        self.release += 1
        self.site.write_release(self.release)
        one = self.random.choice(NODES)
        rest = [host for host in NODES if host != one]
        for wave in self.random.choice([[NODES], [[one], NODES], [[one], rest], [rest]]):
            self.apply(wave)

    def late_rollout(self) -> None:
        if late := [host for host in self.up(NODES) if self.reached[host] < self.release]:
            self.apply(late)

    def rollback(self) -> None:
        before = {host: self.site.installed(host) for host in self.up(NODES)}
        newest = max((self.reached[host] for host in before), default=1)
        if newest == 1:
            return

        for host, release in (self.deploy(list(before), "rollback") or {}).items():
            expect(release != newest, f"{host} to have left release {newest}")
            expect(before[host] in (newest, release), f"{host} to stay on release {before[host]}")

    def move(self) -> None:
        began = time.time()
        target = CENTRAL[1] if CENTRAL[0] in self.site.running() else CENTRAL[0]
        self.command("cluster", "move", "core", target, "-H", "central")
        self.witness.handovers.append((began, time.time()))

    def reboot(self) -> None:
        began = time.time()
        host = self.random.choice(HOSTS + CENTRAL)
        if host not in self.off:
            self.power("shutdown", host)
            self.witness.handovers.append((began, time.time()))
        self.power("boot", host)

    def host_failure(self) -> None:
        self.power("kill", self.random.choice(HOSTS + 2 * CENTRAL))

    def power_cut(self) -> None:
        self.power("kill", *HOSTS)
        self.witness.power_cuts.append(time.time())
        self.boot(self.random.sample(HOSTS, len(HOSTS) - self.random.randint(0, 2)))

    def etcd_outage(self) -> None:
        self.is_disturbed = True
        self.site.signal_etcd(signal.SIGSTOP)

    def boot(self, hosts: list[str]) -> None:
        for host in hosts:
            self.power("boot", host)
            time.sleep(self.random.uniform(0, 2))

    def has_recovered(self) -> bool:
        running = self.site.running()
        owners = [host for host in CENTRAL if host in running]
        if len(running) != len(NODES) - 1 or len(owners) != 1:
            return False
        return owners == [host for host in CENTRAL if self.site.has_virtual_ip(host)]

    def recover(self) -> None:
        """Ends all faults, and requires that the site comes back without a command."""
        self.site.signal_etcd(signal.SIGCONT)
        self.boot(self.random.sample(sorted(self.off), len(self.off)))
        self.site.woodward("is-up", "-H", ",".join(NODES), "--wait", f"{TIMEOUT:.0f}s", show=False)

        # A wrong failback needs this time to happen.
        time.sleep(3 * FAILBACK_SECONDS)
        wait("the site to recover", self.has_recovered)
        self.witness.check()

        running = self.site.running()
        for host in NODES:
            release = self.site.installed(host)
            expect(release in self.witness.allowed(host), f"no change of the files on {host} without a command")
            expect(running.get(host, release) == release, f"{host} to run release {release}, which a reboot would start")
            self.witness.order(host, {release}, time.time())
        self.is_disturbed = False

    def play_round(self) -> None:
        commands = [self.rollout, self.rollout, self.late_rollout, self.rollback, self.rollback, self.move]
        faults = [self.reboot, self.host_failure, self.host_failure, self.power_cut, self.etcd_outage]
        for action in self.random.sample(commands + faults, self.random.randint(3, 5)):
            name = action.__name__.replace("_", " ")
            print(f"{time.time():.1f}: {name}", flush=True)
            self.counts[name] += 1
            action()
            time.sleep(self.random.choice(PAUSES))
        self.recover()

    def summary(self) -> str:
        counts = {**self.counts, "announced changes of release": self.witness.announced_failovers}
        return ", ".join(f"{name}: {count}" for name, count in sorted(counts.items()))
