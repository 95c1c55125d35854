"""Checks woodward's verdict on a failover: whenever it is yes, the active host loses power, and the group must survive."""

import collections
import json
import os
import pathlib
import random
import signal
import time
from collections.abc import Callable

from harness import CENTRAL, CONSOLE, FAILOVER, MACHINES, expect, run, wait, write
from mixed import MarkerSite

HOSTS = [*CENTRAL, CONSOLE]
# Each host has its own copy of this program.
PROGRAM = "/etc/woodward/manager"
# A node notices a fault within this many seconds. The slowest check runs every ten.
NOTICE_SECONDS = 20
NEW_KEY = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]


class SurvivalSite(MarkerSite):
    """The central pair and the third etcd member. etcd requires a client certificate, and each node has its own."""

    hosts = tuple(HOSTS)
    scheme = "https"

    def write_trees(self) -> None:
        write(self.work / "marks", "")
        child = f'[[child]]\nid = "manager"\ncommand = "{PROGRAM}"\nready = {{ log = "ready" }}\n'
        for host in CENTRAL:
            write(self.trees / host / "site.toml", f'id = "core"\n{FAILOVER}{child}')
            program = self.work / "disks" / host / PROGRAM.lstrip("/")
            write(program, f"#!/bin/sh\nexec {self.work}/marker manager 1\n")
            program.chmod(0o755)

        tls = self.work / "tls"
        addresses = ",".join(f"IP:{MACHINES[host][1]}" for host in HOSTS)
        authority = ["[ca]", "default_ca=own", "[own]", "database=index", "serial=serial", "new_certs_dir=.", "certificate=ca.pem"]
        authority += ["private_key=ca.key", "default_md=sha256", "unique_subject=no", "policy=any", "[any]", "O=optional"]
        authority += ["[uses]", f"subjectAltName={addresses}", "extendedKeyUsage=serverAuth,clientAuth"]
        write(tls / "ca.cnf", "\n".join(authority) + "\n")
        write(tls / "index", "")
        write(tls / "serial", "01\n")
        self.openssl("req", "-x509", *NEW_KEY, "-days", "900", "-keyout", "ca.key", "-out", "ca.pem", "-subj", "/CN=authority")
        for name in ["etcd", *CENTRAL]:
            self.openssl("req", *NEW_KEY, "-keyout", f"{name}.key", "-out", f"{name}.csr", "-subj", f"/O={name}")
            self.issue(name)

    def openssl(self, *arguments: str) -> None:
        run("env", "-C", self.work / "tls", "openssl", *arguments)

    def issue(self, name: str, seconds: int = 100 * 86400) -> None:
        end = time.strftime("%y%m%d%H%M%SZ", time.gmtime(time.time() + seconds))
        request = ["-config", "ca.cnf", "-extensions", "uses", "-in", f"{name}.csr", "-enddate", end]
        self.openssl("ca", "-batch", "-notext", *request, "-out", "new.pem")
        (self.work / "tls/new.pem").rename(self.work / f"tls/{name}.pem")

    def extra_settings(self, host: str) -> str:
        files = {"etcd_ca": "ca.pem", "etcd_certificate": f"{host}.pem", "etcd_key": f"{host}.key"}
        return "".join(f'{name} = "{self.work}/tls/{file}"\n' for name, file in files.items() if host in CENTRAL)

    def print_services(self) -> None:
        print("--- marks", *(self.work / "marks").read_text().splitlines()[-30:], sep="\n", flush=True)
        self.woodward("cluster", "status", "-H", "central", succeeds=None)


class Prover:
    """Injects faults that leave the group running, and puts each yes to the test."""

    def __init__(self, site: SurvivalSite, seed: int) -> None:
        self.site = site
        self.random = random.Random(seed)
        self.counts: collections.Counter[str] = collections.Counter()
        self.deck: list[Callable[[], None]] = []
        # The hosts that need a new boot.
        self.broken = set(HOSTS)
        self.owner, self.standby = CENTRAL

    def verdict(self, host: str) -> str:
        """Returns what `host` reports for the group, or an empty text."""
        output = self.site.woodward("cluster", "status", "--json", host=host, succeeds=None, show=False)
        groups = json.loads(output)["groups"] if output.startswith("{") else []
        return str(next((group["survival"]["verdict"] for group in groups if "survival" in group), ""))

    def runs_on(self, host: str) -> bool:
        return list(self.site.running()) == [host] and self.site.has_virtual_ip(host)

    def on_standby(self, *command: str) -> None:
        self.site.bed("exec", MACHINES[self.standby][0], "--", *command)

    def kill_member(self, host: str) -> None:
        self.broken.add(host)
        for process, arguments in self.site.processes():
            if arguments[0] == "etcd" and process.host == host:
                os.kill(process.pid, signal.SIGKILL)

    def no_fault(self) -> None:
        """Leaves the site as it is, so that some rounds begin with a yes."""

    def dead_standby(self) -> None:
        self.broken.add(self.standby)
        self.site.power("kill", self.standby)

    def dead_member_of_the_active_host(self) -> None:
        self.kill_member(self.owner)

    def dead_member_elsewhere(self) -> None:
        self.kill_member(self.random.choice([self.standby, CONSOLE]))

    def missing_program(self) -> None:
        self.on_standby("mv", PROGRAM, f"{PROGRAM}.away")

    def expired_certificate(self) -> None:
        # A node does not switch to a certificate that etcd rejects, so this one expires while it is in use.
        self.site.issue(self.standby, 15)
        time.sleep(15)

    def cut_power(self) -> None:
        print(f"{self.owner} loses power", flush=True)
        self.broken.add(self.owner)
        self.site.power("kill", self.owner)
        wait(f"the group to survive on {self.standby}", lambda: self.runs_on(self.standby))

        # The group must also outlast its first lease.
        marks = (self.site.work / "marks").read_text()
        time.sleep(NOTICE_SECONDS / 2)
        expect(self.runs_on(self.standby) and (self.site.work / "marks").read_text() == marks, "the group to keep running")
        expect("overlap" not in marks, "no service to run twice")
        self.counts["survived power cuts"] += 1

    def repair(self) -> None:
        """Ends all faults, and requires that the verdict becomes yes on both nodes."""
        self.site.issue(self.standby)
        for host in sorted(self.broken):
            self.site.power("kill", host)
            self.site.power("boot", host)
        self.broken.clear()
        self.on_standby("sh", "-c", f"[ ! -e {PROGRAM}.away ] || mv {PROGRAM}.away {PROGRAM}")

        wait("the verdict to be yes", lambda: all(self.verdict(host) == "yes" for host in CENTRAL) and any(map(self.runs_on, CENTRAL)))
        self.owner, self.standby = CENTRAL if self.runs_on(CENTRAL[0]) else CENTRAL[::-1]

    def play_round(self) -> None:
        if not self.deck:
            self.deck = [self.no_fault, self.dead_standby, self.dead_member_of_the_active_host]
            self.deck += [self.dead_member_elsewhere, self.missing_program, self.expired_certificate]
            self.random.shuffle(self.deck)

        fault = self.deck.pop()
        name = fault.__name__.replace("_", " ")
        fault()
        time.sleep(NOTICE_SECONDS)

        verdicts = [self.verdict(host) for host in CENTRAL if host == self.owner or fault != self.dead_standby]
        print(f"{name}: the verdicts are {verdicts}", flush=True)
        self.site.woodward("cluster", "status", host=self.owner)
        self.counts[f"{name} ({verdicts[0]})"] += 1
        if "yes" in verdicts:
            self.cut_power()
        self.repair()

    def take_over_with(self, old_program: pathlib.Path) -> None:
        """Hands the group to a standby with an older woodward and back, each time by a power cut."""
        older, newer = self.standby, self.owner
        self.site.install_program(older, old_program)
        self.site.power("shutdown", older)
        self.site.power("boot", older)
        time.sleep(NOTICE_SECONDS)
        self.site.woodward("cluster", "status", host=newer)
        self.cut_power()

        self.site.power("boot", self.broken.pop())
        self.owner, self.standby = older, newer
        wait(f"{newer} to stand by", lambda: self.verdict(newer) == "yes")
        self.cut_power()

    def summary(self) -> str:
        return ", ".join(f"{name}: {count}" for name, count in sorted(self.counts.items()))
