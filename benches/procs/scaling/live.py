"""Measures a running tree through the commands, the socket API and the console's routes."""

import contextlib
import http.client
import json
import os
import signal
import socket
import subprocess
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

from .cost import Cost, Costs, Runner, cpu_seconds, peak_kib, with_servers
from .shapes import Tree

QUERIES = ["status", "problems", "up", "usage", "incidents", "availability", "strips", "events", "revisions"]
QUERIES_ABOUT_A_SERVICE = ["why", "impact", "actions", "stretches"]
CONSOLE_ROUTES = ["live", "metrics", "changes", "v1/status", "v1/incidents", "v1/strips"]


@contextlib.contextmanager
def running(runner: Runner, file: Path) -> Iterator[list[int]]:
    """Starts the tree, and yields the PIDs of the keeper and the daemon."""
    try:
        subprocess.run([runner.program, "run", "-d", file, "--state", runner.state], env=runner.environment, capture_output=True, check=True)
        keeper = int((runner.state / "site/run/keeper.pid").read_text().split()[0])
        children = Path(f"/proc/{keeper}/task/{keeper}/children").read_text().split()
        yield [keeper, *(int(pid) for pid in children if Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[1:2] == [b"daemon"])]
    finally:
        subprocess.run([runner.program, "shutdown"], env=runner.environment, capture_output=True, check=False)


def request(runner: Runner, target: str) -> bytes:
    connection = http.client.HTTPConnection("localhost")
    connection.sock = socket.socket(socket.AF_UNIX)
    with contextlib.closing(connection):
        connection.sock.connect(str(runner.socket))
        connection.request("GET", f"/v1/{target}")
        response = connection.getresponse()
        if response.status != 200:
            raise SystemExit(f"cannot measure {target}: status {response.status}")
        return response.read()


def query(runner: Runner, target: str) -> Cost:
    return Cost(output_bytes=len(request(runner, target)))


def crash(runner: Runner, path: str) -> Cost:
    """Kills the service, and waits until the tree is up again."""

    def pid() -> int:
        return int(json.loads(request(runner, f"status/{path}"))[0].get("pid") or 0)

    killed = pid()
    os.kill(killed, signal.SIGKILL)
    while pid() in (killed, 0):
        time.sleep(0.3)
    return runner.run("is-up", "--wait", "5m")


def idle() -> Cost:
    time.sleep(2)
    return Cost()


def console(runner: Runner, servers: list[int]) -> Costs:
    command = [str(runner.program), "web", "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, env=runner.environment, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as web:
        try:
            assert web.stdout
            link, _, key = web.stdout.readline().strip().partition("#key=")
            browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            browser.addheaders = [("Authorization", f"Bearer {key}")]

            def get(route: str) -> Cost:
                with browser.open(urllib.parse.urljoin(link, f"/{route}")) as response:
                    return Cost(output_bytes=len(response.readline() if route == "live" else response.read()))

            return {f"console /{route}": with_servers([*servers, web.pid], partial(get, route)) for route in CONSOLE_ROUTES}
        finally:
            web.terminate()


def queries(runner: Runner, servers: list[int], path: str) -> Costs:
    costs = {}
    for command in (["status"], ["status", "--all"], ["status", path], ["why"], ["why", path], ["incidents"], ["availability"], ["metrics"]):
        name = " ".join(command).replace(path, "PATH")
        costs[name] = with_servers(servers, partial(runner.run, *command, codes=(0, 1, 3)))
    costs["events -n 20"] = with_servers(servers, partial(runner.run, "events", "-n", "20"))
    for target in [*QUERIES, *(f"{route}?path={path}" for route in QUERIES_ABOUT_A_SERVICE)]:
        costs[f"GET /v1/{target.partition('?')[0]}"] = with_servers(servers, partial(query, runner, target))
    return costs | console(runner, servers)


def measure(runner: Runner, tree: Tree) -> Costs:
    file = runner.home / "site.toml"
    file.write_text(tree.text)
    with running(runner, file) as servers:
        costs = {"run -d": Cost(cpu_seconds(servers), sum(map(peak_kib, servers)))}

        def change(name: str, *arguments: str | Path) -> None:
            # The events that a command prints do not excuse its cost.
            costs[name] = replace(with_servers(servers, partial(runner.run, *arguments)), output_bytes=0)

        costs["a crash"] = with_servers(servers, partial(crash, runner, tree.first))
        change("restart PATH", "restart", tree.first)
        change("restart --all", "restart", "--all")
        change("apply --dry-run", "apply", "--dry-run", file, "--var", "release=2")
        change("apply", "apply", file, "--var", "release=2")
        change("rollback", "rollback")
        costs |= queries(runner, servers, tree.last)
        change("stop PATH", "stop", tree.first)
        costs["2 s beside a stopped service"] = with_servers(servers, idle)
        costs["status beside a stopped service"] = with_servers(servers, partial(runner.run, "status", codes=(0, 1, 3)))
        change("start PATH", "start", tree.first)
        change("stop --all", "stop", "--all")
        change("start --all", "start", "--all")
    return costs
