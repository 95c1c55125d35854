"""Builds a site from simulated hosts, and observes it without woodward: through /proc, the ACS manager and the witness."""

import json
import os
import pathlib
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parent.parent
BED = ROOT / "tests/beds/cluster/bed"

CENTRAL = ["gas01", "gas02"]
ANTENNAS = [f"dv{n:02}" for n in range(1, 8)]
# The containers of these antennas restart with the manager, which is the default. The others keep running.
RESTARTING = ["dv01", "dv02"]
# This antenna has no etcd, and probes the manager instead.
PROBING = "dv07"
# The operator's machine runs the third etcd member, but no woodward daemon.
CONSOLE = "console"
# Each host's name in tests/beds/cluster, and its address.
MACHINES = {name: (f"h{n}", f"10.77.0.{n}") for n, name in enumerate([*CENTRAL, CONSOLE], 1)}
MACHINES |= {name: (f"c{n}", f"10.77.0.{100 + n}") for n, name in enumerate(ANTENNAS, 1)}
VIRTUAL_IP = "10.77.0.50"
LANGUAGES = {"Mount": "cpp", "Receiver": "py"}
CONTAINERS = {f"{host.upper()}{kind}": host for host in ANTENNAS for kind in LANGUAGES}
TIMEOUT = 120 * float(os.environ.get("WOODWARD_TEST_SCALE", "1"))

# The lease is long, because ten hosts share the CPUs of one machine.
FAILOVER = f"""
[failover]
nodes    = {json.dumps(CENTRAL)}
address  = ["{VIRTUAL_IP}/24 dev eth0"]
timing   = {{ beat = "1s", hold = "8s", wait = "9500ms" }}
failback = "manual"
"""
KEEP_RUNNING = "restart_with = []\n"


class Failure(Exception):
    """The site did not behave as expected."""


@dataclass(frozen=True)
class Process:
    host: str
    pid: int
    # The PID as the process's own host sees it.
    local_pid: int


def expect(condition: object, what: str) -> None:
    if not condition:
        raise Failure(f"expected {what}")


def wait(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        expect(time.monotonic() < deadline, f"{what} within {TIMEOUT:.0f} s")
        time.sleep(0.2)


def write(file: pathlib.Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


def run(*command: str | pathlib.Path) -> str:
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    expect(done.returncode == 0, f"{shlex.join(map(str, command))} to succeed:\n{done.stdout}{done.stderr}")
    return done.stdout


class Site:
    """The files and hosts of one site. All hosts see the directory `work`."""

    hosts = tuple(MACHINES)
    scheme = "http"

    def __init__(self, work: pathlib.Path, program: pathlib.Path, old_program: pathlib.Path | None) -> None:
        self.work, self.trees = work, work / "trees"
        self.name = f"site{os.getpid()}"
        # The services have a private /tmp and /var/tmp, which may hide the checkout and the programs.
        self.program = pathlib.Path(shutil.copy(program, work / "woodward-new"))
        self.first_program = pathlib.Path(shutil.copy(old_program, work / "woodward-old")) if old_program else self.program
        shutil.copytree(ROOT / "examples/mini-acs", work / "mini-acs", ignore=shutil.ignore_patterns("tmp"))
        for script in ("boot", "marker", "witness"):
            shutil.copy(HERE / script, work)

    def bed(self, *arguments: str | pathlib.Path) -> str:
        return run("env", f"CLUSTER_BED={self.name}", "CLUSTER_BED_NET=10.77.0", BED, *arguments)

    def install(self) -> None:
        """Creates the hosts with their files, and leaves them switched off."""
        work = self.work
        self.write_trees()
        self.write_ssh_files()
        write(work / "hosts", "".join(f"{ip} {name}\n" for name, (_, ip) in MACHINES.items()) + f"{VIRTUAL_IP} central\n")
        (work / "logs").mkdir()
        for host in self.hosts:
            self.write_disk(host)
        self.bed("up", "--hosts", "3", "--clients", str(len(self.hosts) - 3), "--share", work)
        for host in self.hosts:
            self.bed("spawn", MACHINES[host][0], "boot", "--enable", "--", work / "boot", host, work)
        self.power("kill", *self.hosts)
        write(work / "installed", "")

    def write_trees(self) -> None:
        run(self.work / "mini-acs/as-acs", "--install", self.work)
        self.write_database()
        self.import_trees(self.first_program)

    def extra_settings(self, host: str) -> str:
        return ""

    def write_database(self) -> None:
        maci = self.work / "CDB/MACI"
        write(maci / "Managers/Manager/Manager.xml", '<Manager ContainerPingInterval="2.0"/>')
        components = ""
        for host in ANTENNAS:
            for kind, language in LANGUAGES.items():
                name = f"{host.upper()}{kind}"
                record = f'<Container ImplLang="{language}" PingInterval="10"><DeployInfo Host="{host}"/></Container>'
                write(maci / f"Containers/{name}/{name}.xml", record)
                components += f'<_ Name="{host.upper()}/{kind.upper()}" Code="device" Type="IDL:demo/Device:1.0" '
                components += f'Container="{name}" ImplLang="{language}" Autostart="true"/>\n'
        write(maci / "Components/Components.xml", f"<Components>\n{components}</Components>")

    def import_trees(self, program: pathlib.Path) -> None:
        """Writes the trees with `program`, and adds this site's layers."""
        command: list[str | pathlib.Path] = [program, "import", "acs-cdb", self.work, "--manager-host", "central"]
        has_etcd_option = "--etcd" in run(program, "import", "acs-cdb", "--help")
        run(*command, "-o", self.trees, *["--etcd"] * has_etcd_option)
        run(*command, "-o", self.work / "probing")
        shutil.copy(self.work / "probing" / PROBING / "acs.toml", self.trees / PROBING)
        for host in ["central", *ANTENNAS]:
            layer = f'[vars]\naccount = "root"\nm = 6\nstart = ["{self.work}/witness"]\nace = "{self.work}/ace"\n'
            layer += f'tmp = "{self.work}/tmp/${{host}}"\n'
            layer += FAILOVER if host == "central" else "" if host in RESTARTING else KEEP_RUNNING
            write(self.trees / host / "acs.d/site.toml", layer)
        for host in CENTRAL:
            if not (self.trees / host).exists():
                (self.trees / host).symlink_to("central")

    def write_ssh_files(self) -> None:
        work = self.work
        for key in ("host_key", "user_key"):
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", work / key)
        write(work / "known_hosts", "* " + (work / "host_key.pub").read_text())
        server = [f"HostKey {work}/host_key", f"AuthorizedKeysFile {work}/user_key.pub", "StrictModes no", "UsePAM no"]
        server += ["PasswordAuthentication no", "PermitUserRC no", f"SetEnv HOME={work}"]
        write(work / "sshd_config", "\n".join(server) + "\n")
        client = [f"IdentityFile {work}/user_key", "IdentitiesOnly yes", f"UserKnownHostsFile {work}/known_hosts"]
        client += ["BatchMode yes", "KexAlgorithms curve25519-sha256"]
        write(work / "ssh_config", "\n".join(client) + "\n")

    def write_disk(self, host: str) -> None:
        etc = self.work / "disks" / host / "etc"
        if host == CONSOLE:
            settings = f'ssh_command = "ssh -T -F {self.work}/ssh_config"\nhost_timeout = "{TIMEOUT / 4:.0f}s"\n'
            settings += f"[hosts]\ncentral = {json.dumps(CENTRAL)}\nantennas = {json.dumps(ANTENNAS)}\n"
        else:
            members = [f"{self.scheme}://{MACHINES[member][1]}:2379" for member in [*CENTRAL, CONSOLE]]
            settings = "" if host == PROBING else f"etcd = {json.dumps(members)}\n"
            shutil.copytree(self.trees / host, etc / "woodward/trees")
            address = VIRTUAL_IP if host in CENTRAL else MACHINES[host][1]
            profile = f"PATH={self.work}/bin:/usr/bin:/bin\nACS_HOST={address}\nACS_CDB={self.work}\nACSROOT={self.work}\n"
            write(etc / "acs/acs.env", f"{profile}ACS_NAME_SERVICE=corbaloc::{VIRTUAL_IP}:3001/NameService\n")
        write(etc / "woodward/woodward.toml", self.extra_settings(host) + settings)
        self.install_program(host, self.program if host == CONSOLE else self.first_program)

    def install_program(self, host: str, program: pathlib.Path) -> None:
        link = self.work / "disks" / host / "woodward"
        link.unlink(missing_ok=True)
        link.symlink_to(program)

    def power(self, action: str, *hosts: str) -> None:
        self.bed(action, *(MACHINES[host][0] for host in hosts))

    def cut(self, *hosts: str) -> None:
        others = [host for host in MACHINES if host not in hosts]
        self.bed("partition", "|".join(",".join(MACHINES[host][0] for host in side) for side in (hosts, others)))

    def woodward(self, *arguments: str, host: str = CONSOLE, succeeds: bool | None = True, show: bool = True) -> str:
        """Runs a command and returns its output as one line. If `succeeds` is None, any exit code is accepted."""
        done = self.execute(*arguments, host=host, show=show)
        line = f"{host}$ woodward {shlex.join(arguments)}"
        expect(succeeds in (None, done.returncode == 0), f"another exit code than {done.returncode}: {line}\n{done.stdout}")
        return " ".join(done.stdout.split())

    def execute(self, *arguments: str, host: str = CONSOLE, show: bool = True) -> subprocess.CompletedProcess[str]:
        command = [str(BED), "exec", MACHINES[host][0], "--", "env", "-C", str(self.work), "/usr/local/bin/woodward", *arguments]
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.work), "USER": "root", "CLUSTER_BED": self.name}
        done = subprocess.run(
            command, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            text=True, timeout=4 * TIMEOUT, check=False,
        )
        if show:
            print(f"{host}$ woodward {shlex.join(arguments)}\n{done.stdout}", end="", flush=True)
        return done

    def network(self, host: str) -> str:
        return f"/run/netns/cb-{self.name}-{MACHINES[host][0]}"

    def processes(self) -> list[tuple[Process, list[str]]]:
        """Returns the processes of all hosts with their arguments."""
        hosts = {f"net:[{os.stat(self.network(host)).st_ino}]": host for host in MACHINES if os.path.exists(self.network(host))}
        found = []
        for pid in filter(str.isdigit, os.listdir("/proc")):
            try:
                if host := hosts.get(os.readlink(f"/proc/{pid}/ns/net")):
                    status = pathlib.Path(f"/proc/{pid}/status").read_text()
                    local_pid = int(status.partition("NSpid:")[2].splitlines()[0].split()[-1])
                    arguments = pathlib.Path(f"/proc/{pid}/cmdline").read_text().split("\0")
                    found.append((Process(host, int(pid), local_pid), arguments))
            except OSError:
                continue  # The process has exited.
        return found

    def services(self) -> dict[str, Process]:
        """Returns the mini-ACS processes. A container is listed by its name, and others like `gas01 manager`."""
        found = {}
        for process, arguments in self.processes():
            names = [os.path.basename(argument) for argument in arguments]
            if names[0] == "miniContainer":
                found[names[1]] = process
            elif names[0] == "omniNames":
                found[f"{process.host} naming"] = process
            elif names[2:4] == ["miniacs.py", "container"]:
                found[names[4]] = process
            elif names[2:3] == ["miniacs.py"]:
                found[f"{process.host} {names[4] if names[3] in ('service', 'factory') else names[3]}"] = process
        return found

    def containers(self) -> dict[str, Process]:
        return {name: process for name, process in self.services().items() if name in CONTAINERS}

    def manager(self) -> Process | None:
        found = [process for name, process in self.services().items() if name.endswith(" manager")]
        expect(len(found) <= 1, f"at most one manager, but found {found}")
        return found[0] if found else None

    def has_virtual_ip(self, host: str) -> bool:
        return f" {VIRTUAL_IP}/" in run("nsenter", f"--net={self.network(host)}", "ip", "-o", "address", "show", "eth0")

    def logins(self) -> dict[str, int] | None:
        """Queries the manager at the virtual IP address. Returns the PIDs of the containers that answer its pings."""
        command = ["nsenter", f"--net={self.network(CONSOLE)}", sys.executable, f"{self.work}/mini-acs/miniacs.py", "ctl", "containers"]
        done = subprocess.run(
            command, env={"PATH": os.environ["PATH"], "ACS_HOST": VIRTUAL_IP}, capture_output=True, text=True, timeout=TIMEOUT, check=False
        )
        rows = [line.split() for line in done.stdout.splitlines()]
        return {row[0]: int(row[3]) for row in rows if row[-1] == "0"} if done.returncode == 0 else None

    def starts(self, name: str) -> list[float]:
        """Returns the times at which the witness saw a container or a program start, on any host."""
        files = self.work.glob("tmp/*/ACS_INSTANCE.0/starts")
        lines = [line.split() for file in files for line in file.read_text().splitlines()]
        return sorted(float(line[0]) for line in lines if name in line[1:])

    def start_counts(self) -> dict[str, int]:
        return {name: len(self.starts(name)) for name in CONTAINERS}

    def tree_files(self) -> dict[str, str]:
        """Returns the tree files on the disk of each host."""
        script = "cat /etc/woodward/trees/*.toml /etc/woodward/trees/*.d/*"
        return {host: self.bed("exec", MACHINES[host][0], "--", "sh", "-c", script) for host in [*CENTRAL, *ANTENNAS]}

    def print_diagnosis(self) -> None:
        for log in sorted(self.work.glob("logs/*")):
            if "-" not in log.name:
                print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-15:], sep="\n", file=sys.stderr)
        self.print_services()

    def print_services(self) -> None:
        print(f"--- starts\n{self.start_counts()}\n--- processes\n{self.services()}\n--- logins\n{self.logins()}", file=sys.stderr)
