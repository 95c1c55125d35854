#!/usr/bin/python3 -B
"""Does the same with the real supervisord and supervisorctl and with woodward under their names, and prints the differences.

sequences  random commands, edits and crashes
daemon     the options, the PID file, the signals and the errors
ansible    Ansible's supervisorctl module
"""

import argparse
import contextlib
import difflib
import json
import os
import pwd
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import xmlrpc.client
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
HEAD = """\
[supervisord]
logfile=%(here)s/daemon.log
pidfile=%(here)s/daemon.pid
childlogdir=%(here)s
[unix_http_server]
file=%(here)s/supervisor.sock
[supervisorctl]
serverurl=unix://%(here)s/supervisor.sock
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
"""
# A program records each run once it handles its signals. Its standard input never ends.
PROGRAM = """\
record=$1/runs/$SUPERVISOR_GROUP_NAME:$SUPERVISOR_PROCESS_NAME
trap 'echo >> "$record.signals"' USR1
trap 'exit 0' USR2
trap 'exit 3' HUP
echo "out of $SUPERVISOR_PROCESS_NAME"; echo "error of $SUPERVISOR_PROCESS_NAME" >&2
echo "$$ $2 $(id -un) $HOME $(umask) $PWD" >> "$record"
[ "$2" != broken ] || exit 1
while :; do read -r _; done
"""
States = dict[str, tuple[str, int]]


def program(name: str, version: str = "1", /, **keys: object) -> str:
    lines = [f"[program:{name}]", f"command=sh %(here)s/program %(here)s {version}"]
    return "\n".join(lines + [f"{key}={value}" for key, value in ({"startsecs": 0} | keys).items()]) + "\n"


def full_name(name: str) -> str:
    return name if ":" in name else f"{name}:{name}"


class Side:
    """One of the two supervisors, and the transcript of what it did."""

    def __init__(self, directory: Path, woodward: str | None, timeout: float) -> None:
        self.directory, self.is_real, self.timeout = directory, woodward is None, timeout
        self.transcript: list[str] = []
        self.pid = 0
        # The command that executes supervisord in the foreground.
        self.wrapper: list[str] = []
        self.child: subprocess.Popen[bytes] | None = None
        for path in (directory, directory / "runs", directory / "bin", directory / "work"):
            path.mkdir()
            path.chmod(0o777)
        (directory / "program").write_text(PROGRAM)
        for name in ("supervisord", "supervisorctl"):
            (directory / "bin" / name).symlink_to(woodward or ROOT / "target/imports/bin" / name)
        self.environment = {
            "PATH": f"{directory}/bin:/usr/bin:/bin", "HOME": str(directory), "WOODWARD_JOURNAL": "off",
            "WOODWARD_SETTINGS": "/dev/null", "WOODWARD_SOCKET": f"{directory}/woodward.sock",
            "WOODWARD_RUNTIME_DIRECTORY": f"{directory}/run", "WOODWARD_STATE_DIRECTORY": f"{directory}/state",
        }  # fmt: skip

    def write(self, programs: str, head: str = HEAD) -> None:
        (self.directory / "supervisord.conf").write_text(head + programs)

    def note(self, text: object) -> None:
        self.transcript.append(str(text).replace(str(self.directory), "DIRECTORY"))

    def call(self, *command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command, cwd=self.directory, env=self.environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
        )

    def until(self, what: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + self.timeout
        while not condition():
            if time.monotonic() > deadline:
                raise RuntimeError(f"{self.directory}: timed out waiting for {what}, after {self.transcript[-3:]}: {self.states()}")
            time.sleep(0.1)

    def start(self, *options: str, pid_file: str = "daemon.pid") -> None:
        self.launch(*options, pid_file=pid_file)
        self.settle()

    def launch(self, *options: str, pid_file: str = "daemon.pid") -> None:
        if "-n" in options:
            with open(self.directory / "console", "w") as console:
                command = [*self.wrapper, "supervisord", *options]
                self.child = subprocess.Popen(command, cwd=self.directory, env=self.environment, stdout=console, stderr=console)
        elif (result := self.call("supervisord", *options)).returncode != 0:
            raise RuntimeError(result.stderr)
        file = self.directory / pid_file
        self.until("the PID file", lambda: file.exists() and file.read_text())
        self.pid = int(file.read_text())

    def has_exited(self) -> bool:
        try:
            return Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
        except OSError:
            return True

    def close(self) -> None:
        if not self.has_exited():
            os.kill(self.pid, signal.SIGTERM)
            self.until("the supervisor to exit", self.has_exited)
        if self.child:
            self.child.terminate()
            self.child.wait()

    def states(self) -> States | None:
        """Returns the state and PID of each process, or None while the supervisor does not answer."""
        if not self.is_real:
            result = self.call("supervisorctl", "-c", "supervisord.conf", "status")
            found = re.findall(r"^(\S+) +([A-Z]+) +(?:pid (\d+))?", result.stdout, re.MULTILINE)
            return {full_name(name): (state, int(pid or 0)) for name, state, pid in found} if result.returncode in (0, 3) else None
        # The real supervisorctl takes too long to start for polling.
        body = xmlrpc.client.dumps((), "supervisor.getAllProcessInfo").encode()
        try:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(self.timeout)
                connection.connect(str(self.directory / "supervisor.sock"))
                connection.sendall(b"POST /RPC2 HTTP/1.0\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
                response = connection.makefile("rb").read().partition(b"\r\n\r\n")[2].decode()
            rows = json.loads(json.dumps(xmlrpc.client.loads(response)[0][0])) if response else None
        except (OSError, xmlrpc.client.Fault):
            return None
        return None if rows is None else {f"{row['group']}:{row['name']}": (row["statename"], row["pid"]) for row in rows}

    def runs(self, name: str) -> list[str]:
        file = self.directory / "runs" / name
        return file.read_text().split("\n")[:-1] if file.exists() else []

    def is_program(self, pid: str, name: str) -> bool:
        """Returns whether a process is a run of `name`. On a busy host, the PID of an earlier run is soon used again."""
        try:
            variables = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
        except OSError:
            return False
        return {f"HOME={self.directory}".encode(), f"SUPERVISOR_PROCESS_NAME={name.partition(':')[2]}".encode()} <= set(variables)

    def settle(self, gone: int = -1) -> States:
        """Waits until nothing is in transition and the process `gone` is not listed. Notes the states and the processes."""
        states: States = {}

        def is_final(name: str, state: str, pid: int) -> bool:
            is_ready = state == "RUNNING" and pid != gone and any(run.startswith(f"{pid} ") for run in self.runs(name)[-1:])
            return is_ready or state in ("STOPPED", "EXITED", "FATAL")

        def is_settled() -> bool:
            nonlocal states
            # supervisord starts a process in a later turn of its loop, so a state is final only if later requests see it too.
            first = self.states()
            states = first or {}
            return first is not None and all(is_final(name, *it) for name, it in states.items()) and self.states() == self.states() == first

        self.until("the processes to settle", is_settled)
        for name in sorted({*states, *(file.name for file in (self.directory / "runs").iterdir() if not file.suffix)}):
            runs = [run.split(" ", 1) for run in self.runs(name)]
            alive = [rest for pid, rest in runs if self.is_program(pid, name)]
            self.note(f"    {name}: {states.get(name, ('absent',))[0]}, {len(runs)} runs, alive: {alive}")
        return states

    def control(self, line: str) -> str:
        """Runs supervisorctl, and notes its exit code and output without what depends on the time or on the order of exits."""
        signals = {file.stem: len(self.runs(file.name)) for file in (self.directory / "runs").glob("*.signals")}
        result = self.call("supervisorctl", "-c", "supervisord.conf", *line.split())
        output = re.sub(r"pid \d+, uptime \d+:\d\d:\d\d", "pid N, uptime T", result.stdout)
        # woodward shows no time for a program with autorestart=false that has exited successfully.
        output = re.sub(r"(?m)(EXITED|STOPPED) +(\w{3} \d\d \d\d:\d\d [AP]M)?$", r"\1", output)
        output = re.sub(r"(?m)^[1-9]\d*$", "PID", output)
        lines = output.splitlines()
        self.note(f"supervisorctl {line}: {result.returncode}")
        for text in lines if line.startswith(("status", "pid", "reread")) else sorted(lines):
            self.note(f"  {text}")
        for name in map(full_name, re.findall(r"(?m)^(\S+): signalled$", output)):
            self.until("the signal", partial(lambda name: len(self.runs(f"{name}.signals")) > signals.get(name, 0), name))
        return result.stdout


def sequence(seed: int, steps: int, side: Side) -> None:
    rng = random.Random(seed)

    def keys() -> dict[str, object]:
        return {
            "autostart": rng.choice(["true", "true", "false"]), "autorestart": rng.choice(["true", "false", "unexpected"]),
            "exitcodes": rng.choice(["0", "0,3"]), "priority": rng.choice([999, 999, 10, 20]), "startsecs": rng.choice([0, 0, 0, 1]),
        }  # fmt: skip

    def section(name: str, version: int) -> str:
        if name == "bad":
            # However slowly it starts, it exits within its startsecs.
            return program(name, "broken", **keys() | {"startsecs": 1000, "startretries": rng.choice([0, 1])})
        if name == "queue":
            return program(name, str(version), numprocs=rng.choice([1, 2]), process_name="q%(process_num)d", **keys())
        if name == "site":
            return program("a", str(version), **keys()) + program("b", **keys()) + "[group:site]\nprograms=a,b\n"
        return program(name, str(version), **keys())

    groups = ["web", "cron", "queue", "site", "bad"]
    names = ["web", "web", "cron", "bad", "queue:*", "queue:q0", "site:*", "site:a", "all", "all", "queue", "nothing", "nothing:*"]
    sections = {name: section(name, 0) for name in rng.sample(groups, 4)}
    side.write("".join(sections.values()))
    side.start("-n", "-c", "supervisord.conf")
    states = side.settle()
    for step in range(1, steps + 1):
        action = rng.choice(2 * ["crash", "edit", "start", "stop", "update"] + ["status", "restart", "signal", "pid", "add", "remove", "other"])
        group, gone = rng.choice(groups), -1
        running = sorted(name for name, (state, _) in states.items() if state == "RUNNING")
        if action == "crash" and running:
            name, number = rng.choice(running), rng.choice([signal.SIGKILL, signal.SIGUSR2, signal.SIGHUP])
            side.note(f"kill {name} with {number}")
            gone = states[name][1]
            os.kill(gone, number)
        elif action in ("crash", "edit"):
            sections[group] = "" if rng.random() < 0.25 else section(group, step)
            side.write("".join(sections.values()))
            side.control("reread")
        elif action in ("update", "add", "remove"):
            side.control(f"{action} {group if action != 'update' or rng.random() < 0.4 else ''}")
        elif action == "other":
            side.control(rng.choice(["avail", "reload", "reread", "status", "version"]))
        else:
            # A second name could find the first one's process in a state that depends on the timing.
            chosen = rng.sample(names, rng.choice([1, 2]) if action in ("status", "pid", "stop") else 1)
            side.control(f"{action.replace('signal', 'signal USR1')} {' '.join(chosen)}")
        states = side.settle(gone)
    side.control("shutdown")
    side.until("the supervisor to exit", side.has_exited)


def daemon(side: Side) -> None:
    directory = side.directory
    side.write(program("web") + program("late", autostart="false", stdout_logfile="NONE"))
    for line in ("status", "start web", "shutdown"):
        side.note(f"{line} without a daemon: {side.call('supervisorctl', '-c', 'supervisord.conf', *line.split()).returncode}")
    for options in ("-c missing.conf", "-c supervisord.conf -e loud", "-c supervisord.conf -u no-such-user", "-x", "-v"):
        side.note(f"supervisord {options}: {side.call('supervisord', *options.split()).returncode}")

    # The options override the file. After -d, the real supervisord would not find relative paths again at a SIGHUP.
    paths = [f"-c{directory}/supervisord.conf", f"-j{directory}/other.pid", f"-l{directory}/other.log", f"-d{directory}/work"]
    side.start(*paths, "-e", "warn", "-s", "-m", "027", pid_file="other.pid")
    side.note([(name, (directory / name).exists()) for name in ("other.log", "daemon.log", "daemon.pid")])
    side.note(f"socket: {(directory / 'supervisor.sock').is_socket()}, PID: {int(side.control('pid')) == side.pid}")
    for line, text in (("web", "out of web\n\n"), ("web stderr", "error of web\n\n"), ("-4 web", "web\n\n")):
        command = ["supervisorctl", "-c", "supervisord.conf", "tail", *line.split()]
        side.until(f"tail {line}", partial(lambda command, text: side.call(*command).stdout == text, command, text))
    for line in ("tail late", "tail nothing", "signal NOTHING web", "frob"):
        side.control(line)
    side.note(f"a second one: {side.call('supervisord', '-c', 'supervisord.conf').returncode}")
    os.kill(side.pid, signal.SIGUSR2)
    web = side.settle()["web:web"][1]
    broken = program("bad", "broken", startsecs=1000, startretries=1)
    side.write(program("web", "2") + broken + "[program:missing]\ncommand=/no/such/file\nstartretries=0\n")
    os.kill(side.pid, signal.SIGHUP)
    side.until("the new programs", lambda: "missing:missing" in (side.states() or {}))
    side.settle(web)
    side.control("start missing")
    os.kill(side.pid, signal.SIGQUIT)
    side.until("the supervisor to exit", side.has_exited)
    side.note([(name, os.path.lexists(directory / name)) for name in ("other.pid", "supervisor.sock")])

    # Another user cannot reach the programs of a checkout in root's home directory, so only a copy of woodward is tried.
    # It finds the file in the current directory.
    if not side.is_real and os.geteuid() == 0:
        link = directory / "bin/supervisord"
        original = link.resolve()
        link.unlink()
        shutil.copy(original, link)
        side.environment |= {"WOODWARD_RUNTIME_DIRECTORY": f"{directory}/work/run", "WOODWARD_STATE_DIRECTORY": f"{directory}/work/state"}
        side.write(program("own"))
        transcript = list(side.transcript)
        side.start("-n", "-u", "nobody")
        if Path(f"/proc/{side.pid}").stat().st_uid != pwd.getpwnam("nobody").pw_uid or " nobody " not in side.runs("own:own")[0]:
            raise RuntimeError(f"-u has no effect: {side.runs('own:own')}")
        side.transcript = transcript


def ansible(side: Side) -> None:
    def task(name: str, state: str, more: str = "") -> None:
        arguments = f"name={name} state={state} config={side.directory}/supervisord.conf {more}"
        result = side.call("ansible", "localhost", "-i", "localhost,", "-c", "local", "-e", "ansible_python_interpreter=/usr/bin/python3",
                           "-m", "community.general.supervisorctl", "-a", arguments)  # fmt: skip
        outcome = re.search(r"localhost \| (\w+)", result.stdout)
        if not outcome or (outcome[1] == "FAILED") != (name == "nothing"):
            raise RuntimeError(f"{arguments}: {result.stdout}{result.stderr}")
        side.note(f"{name} {state}: {outcome[1]}")
        side.settle()

    # Ansible refuses to run without a UTF-8 locale.
    side.environment["LC_ALL"] = "C.UTF-8"
    # As after the installation of Debian's package, there are no programs at first.
    side.write("")
    side.start("-c", "supervisord.conf")
    queue = program("queue", numprocs=2, process_name="q%(process_num)d")
    side.write(program("web", startsecs=1) + queue)
    for name, state in [("web", "present"), ("web", "present"), ("queue:", "present"), ("web", "stopped"), ("web", "stopped")]:
        task(name, state)
    for name, state in [("web", "started"), ("queue:", "restarted"), ("nothing", "started")]:
        task(name, state)
    task("web", "signalled", "signal=USR1")
    side.write(program("web", "2", startsecs=1) + queue)
    task("web", "restarted")
    task("web", "stopped")
    side.write(queue)
    task("web", "absent")


def compare(title: str, scenario: Callable[[Side], None], woodward: str, timeout: float) -> bool:
    directory = Path(tempfile.mkdtemp(prefix="woodward-drop-in-")).resolve()
    directory.chmod(0o755)

    def play(name: str, program: str | None) -> list[str]:
        with contextlib.closing(Side(directory / name, program, timeout)) as side:
            try:
                scenario(side)
            except RuntimeError as error:
                side.note(f"{name} failed: {error}")
            return side.transcript

    with ThreadPoolExecutor() as pool:
        theirs, ours = pool.map(play, ["real", "ours"], [None, woodward])
    if theirs != ours:
        difference = list(difflib.unified_diff(theirs, ours, "supervisord", "woodward", n=12, lineterm=""))
        print("\n".join([f"{title}: differences in {directory}:", *difference[:60]]), flush=True)
        return False
    shutil.rmtree(directory)
    print(f"{title}: {len(ours)} observations agree", flush=True)
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("woodward", type=os.path.abspath)
    parser.add_argument("kind", choices=["sequences", "daemon", "ansible"])
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=2)
    parser.add_argument("--steps", type=int, default=20)
    parser.add_argument("--timeout", type=float, default=60)
    arguments = parser.parse_args()
    os.umask(0o022)
    scenarios: dict[str, Callable[[Side], None]] = {arguments.kind: daemon if arguments.kind == "daemon" else ansible}
    if arguments.kind == "sequences":
        seeds = range(arguments.seed, arguments.seed + arguments.count)
        scenarios = {f"seed {seed}": partial(sequence, seed, arguments.steps) for seed in seeds}
    if arguments.kind == "ansible":
        subprocess.run([ROOT / "examples/packages", "ansible"], check=True)
    with ThreadPoolExecutor(3) as pool:
        results = list(pool.map(lambda title: compare(title, scenarios[title], arguments.woodward, arguments.timeout), scenarios))
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
