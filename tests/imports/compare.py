#!/usr/bin/python3 -B
"""Runs generated files under supervisord or honcho and under woodward, and prints the differences. It needs root.

Every program is probe.py. woodward runs the imported tree and, under the name supervisord, the file itself. The comparison leaves out:

* the directory of each run, PIDs and the random names of the AUTO logs;
* the WOODWARD_ variables, which woodward adds;
* the order of starts, and of the signals within a group, because these processes record them concurrently;
* the signal of a process with a short stop timeout, which a busy host may kill before it has recorded the signal;
* for an import, the differences that docs/guides/migrating.md lists.
"""

import argparse
import contextlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import xmlrpc.client
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import generate
from generate import Process, Site

HERE = Path(__file__).resolve().parent
TOOLS = HERE.parents[1] / "target/imports/bin"
Event = dict[str, Any]


class Run:
    """One supervisor with a directory of its own."""

    def __init__(self, site: Site, directory: Path, timeout: float, woodward: str) -> None:
        self.site, self.directory, self.timeout, self.woodward = site, directory, timeout, woodward
        self.children: list[subprocess.Popen[bytes]] = []
        for name in ["conf.d", "logs", "work", "home", "auto"]:
            (directory / name).mkdir(parents=True)
        shutil.copy(HERE / "probe.py", directory)
        for name, text in site.files.items():
            (directory / name).write_text(text.replace("@PROBE@", str(directory / "probe.py")))
        (directory / "scripts").write_text(json.dumps({process.name: process.script for process in site.processes}))
        (directory / "events").touch()
        (directory / "events").chmod(0o666)
        self.environment = {
            "PATH": "/usr/bin:/bin", "HOME": f"{directory}/home", "LOGS": f"{directory}/logs",
            "WOODWARD_SOCKET": f"{directory}/socket", "WOODWARD_SETTINGS": "/dev/null", "WOODWARD_JOURNAL": "off",
        }  # fmt: skip

    def spawn(self, *command: str | Path, prefix: str = "") -> None:
        with open(self.directory / f"{prefix}stdout", "a") as out, open(self.directory / f"{prefix}stderr", "a") as err:
            environment = self.environment | self.site.at_run
            self.children.append(
                subprocess.Popen(command, cwd=self.directory, env=environment, stdin=subprocess.DEVNULL, stdout=out, stderr=err)
            )

    def call(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        environment = self.environment | self.site.at_import
        return subprocess.run(
            [self.woodward, *arguments], cwd=self.directory, env=environment, capture_output=True, text=True, check=False
        )

    def run_imported(self, *arguments: str) -> None:
        imported = self.call("import", *arguments, "--id", "t", "-o", "tree.toml")
        if imported.returncode != 0:
            raise RuntimeError(imported.stdout + imported.stderr)
        self.spawn(self.woodward, "run", "tree.toml", "--socket", self.directory / "socket", "--state", self.directory / "state")

    def events(self, kind: str, name: str | None = None) -> list[Event]:
        lines = (self.directory / "events").read_text().split("\n")[:-1]
        return [event for event in map(json.loads, lines) if event["event"] == kind and name in (None, event["name"])]

    def release(self, start: Event) -> None:
        (self.directory / f"release-{start['pid']}").touch()

    def until(self, what: str, condition: Callable[[], object], pause: float = 0.1) -> None:
        deadline = time.monotonic() + self.timeout
        while not condition():
            if time.monotonic() > deadline:
                raise RuntimeError(f"{self.directory}: timed out waiting for {what}")
            time.sleep(pause)

    def close(self) -> None:
        """Stops whatever a failed comparison has left running."""
        for child in self.children:
            child.terminate()
        deadline = time.monotonic() + self.timeout
        while any(child.poll() is None for child in self.children) and time.monotonic() < deadline:
            for start in self.events("start"):
                self.release(start)
            time.sleep(0.1)
        for child in self.children:
            child.kill()
            child.wait()

    def seen(self, start: Event, ignored: str = "") -> Any:
        seen = json.loads(json.dumps(start["seen"]).replace(str(self.directory), "DIRECTORY"))
        environment = seen.pop("environment")
        return seen | {f"${name}": value for name, value in environment.items() if not re.fullmatch(f"WOODWARD_.*|{ignored}", name)}

    def streams(self) -> dict[str, list[str]]:
        """Returns the places in which each line of the probes has arrived."""
        places: dict[str, list[str]] = {}
        for file in sorted(self.directory.rglob("*")):
            name = str(file.relative_to(self.directory))
            if name not in ("stdout", "stderr") and not (name.endswith(".log") and not name.startswith("state/")):
                continue
            for prefix, line in re.findall(r"^(.*)<((?:out|err) \S+ \d+)>$", file.read_text(), re.MULTILINE):
                is_own_log = name.startswith("auto/") or (name == "stderr" and prefix)
                places.setdefault(line, []).append("own log" if is_own_log else f"{prefix}{name} {file.stat().st_mode:o}")
        return places


class Supervised(Run):
    """A run of a supervisord file, under either supervisor."""

    def start(self) -> None:
        raise NotImplementedError

    def states(self) -> dict[str, int | None]:
        """Returns the PID of each running process, and None for each process that will not start again."""
        raise NotImplementedError

    def stop_one(self, name: str) -> None:
        raise NotImplementedError

    def play_scripts(self) -> list[Process]:
        """Lets every probe finish its script, and returns the processes that stay up."""
        since: dict[int, float] = {}
        staying: list[Process] = []

        def is_settled() -> bool:
            states, settled = self.states(), 0
            latest = {start["name"]: start for start in self.events("start")}
            staying.clear()
            for process in self.site.processes:
                pid, start = states.get(process.name, 0), latest.get(process.name)
                if pid is None:
                    settled += 1
                elif start and start["pid"] == pid and start["step"] == "stay":
                    settled += 1
                    staying.append(process)
                elif start and start["pid"] == pid and start["step"].startswith("long"):
                    uptime = time.monotonic() - since.setdefault(pid, time.monotonic())
                    if uptime > int(process.keys["startsecs"]) + 0.05:
                        self.release(start)
            # Two processes always stay up, so without them the supervisor has yet to start anything.
            return settled == len(self.site.processes) and {"slow", "other"} <= {process.name for process in staying}

        self.until("the scripts to finish", is_settled, pause=0.3)
        return staying

    def is_signalled(self, process: Process) -> bool:
        helper = process.keys.get("stopasgroup") != "true" or self.events("helper", process.name)
        return bool(self.events("signal", process.name) and helper)

    def shut_down(self, running: list[Process]) -> None:
        """Stops the supervisor. No process exits before all of its group have their signal, so a group must stop together."""
        self.children[0].terminate()
        patient = [process for process in running if process.keys["stopwaitsecs"] != "1"]

        def has_exited() -> bool:
            waiting = {process.group for process in patient if not self.is_signalled(process)}
            for process in [process for process in patient if process.group not in waiting]:
                self.release(self.events("start", process.name)[-1])
                patient.remove(process)
            return self.children[0].poll() is not None

        self.until("the supervisor to exit", has_exited)

    def observe(self) -> dict[str, Any]:
        self.start()
        running = self.play_scripts()
        self.stop_one("slow")
        slow = next(process for process in running if process.name == "slow")
        self.until("the slow stop to begin", lambda: self.is_signalled(slow))
        os.kill(self.events("start", "other")[0]["pid"], signal.SIGKILL)
        self.until("a restart during the slow stop", lambda: len(self.events("start", "other")) == 2)
        self.shut_down(running)
        patient = {process.name: process for process in running if process.keys["stopwaitsecs"] != "1"}
        stopped = [patient[event["name"]] for event in self.events("signal")[1:] if event["name"] in patient]
        result: dict[str, Any] = {"stop order": [process.group for process in stopped], "running": [one.name for one in running]}
        for process in self.site.processes:
            starts = self.events("start", process.name)
            result[f"{process.name}: runs"] = [start["step"] for start in starts]
            for run, start in enumerate(starts):
                result |= {f"{process.name}: run {run}: {key}": value for key, value in self.seen(start).items()}
            for kind in ["signal", "helper"] if process.name in patient else []:
                result[f"{process.name}: {kind}"] = [event["signal"] for event in self.events(kind, process.name)]
        return result | self.streams()


class Supervisord(Supervised):
    def start(self) -> None:
        self.spawn(TOOLS / "supervisord", "-c", self.directory / "site.conf")

    def request(self, method: str, *arguments: Any) -> Any:
        body = xmlrpc.client.dumps(arguments, f"supervisor.{method}").encode()
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(self.timeout)
            connection.connect(str(self.directory / "socket"))
            connection.sendall(b"POST /RPC2 HTTP/1.0\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
            response = connection.makefile("rb").read()
        return xmlrpc.client.loads(response.partition(b"\r\n\r\n")[2].decode())[0][0]

    def states(self) -> dict[str, int | None]:
        # supervisord restarts a process in the next turn of its loop, so a state is final only if a later request sees it too.
        try:
            before, _, after = (self.request("getAllProcessInfo") for _ in range(3))
        except OSError:
            return {}
        is_down = ("EXITED", "FATAL", "STOPPED")
        final = {(row["name"], row["start"], row["stop"]) for row in before if row["statename"] in is_down}
        return {
            row["name"]: None if row["statename"] in is_down and (row["name"], row["start"], row["stop"]) in final else row["pid"]
            for row in after
        }

    def stop_one(self, name: str) -> None:
        self.request("stopProcess", name, False)


class DropIn(Supervisord):
    def start(self) -> None:
        self.environment |= {
            "WOODWARD_SOCKET": f"{self.directory}/own-socket",
            "WOODWARD_RUNTIME_DIRECTORY": f"{self.directory}/run",
            "WOODWARD_STATE_DIRECTORY": f"{self.directory}/state",
        }
        (self.directory / "supervisord").symlink_to(self.woodward)
        self.spawn(self.directory / "supervisord", "-c", self.directory / "site.conf")


class Imported(Supervised):
    def start(self) -> None:
        self.run_imported("supervisord", "site.conf")

    def states(self) -> dict[str, int | None]:
        status = self.call("status", "--json", "--all")
        rows = json.loads(status.stdout) if status.stdout else []
        if not rows or rows[0]["state"] != "up":
            return {}
        by_name = {row["path"].rpartition("/")[2]: row for row in rows}
        states: dict[str, int | None] = {}
        for process in self.site.processes:
            # A temporary service has no row after it has finished.
            row = by_name.get(process.name, {"state": "done"})
            is_down = row["state"] in ("done", "parked", "stopped")
            states[process.name] = None if is_down else row["pid"] if row["state"] == "up" else 0
        return states

    def stop_one(self, name: str) -> None:
        self.spawn(self.woodward, "stop", name, prefix="client-")


def kept_by_import(site: Site, observed: dict[str, Any]) -> dict[str, Any]:
    """Leaves out the documented differences between supervisord and an imported tree."""
    priorities = {process.group: process.priority for process in site.processes}
    kept = observed | {"stop order": [priorities[group] for group in observed["stop order"]]}
    for process in site.processes:
        ignored = "SUPERVISOR_SERVER_URL|LC_CTYPE" + ("|USER|LOGNAME|SHELL" if "user" in process.keys else "")
        ignored += "|HOME" if "user" in process.keys and "HOME=" not in process.keys.get("environment", "") else ""
        kept = {key: value for key, value in kept.items() if not re.fullmatch(rf"{process.name}: run \d+: \$({ignored})", key)}
    return kept


def differences(theirs: dict[str, Any], ours: dict[str, Any], how: str) -> list[str]:
    keys = sorted(key for key in theirs.keys() | ours.keys() if theirs.get(key) != ours.get(key))
    return [f"  {key}: {theirs.get(key)!r}, but {how} {ours.get(key)!r}" for key in keys]


def observe_procfile(run: Run, is_imported: bool) -> dict[str, Any]:
    if is_imported:
        run.run_imported("procfile", "--formation", run.site.formation)
    else:
        run.spawn(TOOLS / "honcho", "start", "--concurrency", run.site.formation)
    run.until("all processes to start", lambda: len(run.events("start")) >= len(run.site.processes))
    output = [run.directory / "stdout", run.directory / "stderr"]
    lines = [f"<{stream} {process.name} 0>" for process in run.site.processes for stream in ("out", "err")]
    run.until("both streams of all processes", lambda: all(line in "".join(map(Path.read_text, output)) for line in lines))
    # The shell adds PWD, and the import leaves out the shell where a command does not need one. The import follows foreman,
    # which sets PS instead of HONCHO_PROCESS_NAME, and has no Python to set LC_CTYPE.
    seen = {start["name"]: run.seen(start, "PS|HONCHO_PROCESS_NAME|PWD|LC_CTYPE") for start in run.events("start")}
    return {f"{name}: {key}": value for name, values in seen.items() for key, value in values.items()}


@contextlib.contextmanager
def kept_on_failure() -> Iterator[Path]:
    directory = Path(tempfile.mkdtemp(prefix="woodward-import-")).resolve()
    directory.chmod(0o755)
    yield directory
    shutil.rmtree(directory)


def compare(arguments: argparse.Namespace, seed: int) -> bool:
    is_procfile = arguments.kind == "procfile"
    site = generate.procfile(seed) if is_procfile else generate.supervisord(seed, mixed=arguments.files > 10)

    def observe(directory: Path) -> dict[str, Any]:
        kind = Run if is_procfile else {"peer": Supervisord, "tree": Imported, "drop-in": DropIn}[directory.name]
        with contextlib.closing(kind(site, directory, arguments.timeout, os.path.abspath(arguments.woodward))) as run:
            return run.observe() if isinstance(run, Supervised) else observe_procfile(run, directory.name == "tree")

    try:
        with kept_on_failure() as directory, ThreadPoolExecutor() as pool:
            if is_procfile:
                theirs, imported = pool.map(observe, [directory / "peer", directory / "tree"])
                lines = differences(theirs, imported, "imported")
            else:
                theirs, imported, drop_in = pool.map(observe, [directory / "peer", directory / "tree", directory / "drop-in"])
                lines = differences(kept_by_import(site, theirs), kept_by_import(site, imported), "imported")
                lines += differences(theirs, drop_in, "in its place")
            if lines:
                raise RuntimeError("\n".join([f"differences in {directory}:", *lines]))
    except RuntimeError as error:
        print(f"{arguments.kind}, seed {seed}: {error}", flush=True)
        return False
    print(f"{arguments.kind}, seed {seed}: {len(theirs)} observations of {len(site.processes)} processes agree", flush=True)
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=["supervisord", "procfile"])
    parser.add_argument("woodward")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--files", type=int, default=3, help="more than 10 also mixes short and long runs, which needs an idle host")
    parser.add_argument("--timeout", type=float, default=60)
    arguments = parser.parse_args()
    os.umask(0o022)
    with ThreadPoolExecutor(2) as pool:
        results = list(pool.map(lambda seed: compare(arguments, seed), range(arguments.seed, arguments.seed + arguments.files)))
    sys.exit(0 if all(results) else 1)


main()
