#!/usr/bin/python3 -B
"""Compares the XML-RPC interface of the real supervisord and of woodward under its name, with direct calls and with real clients."""

import argparse
import base64
import hashlib
import os
import random
import re
import signal
import socket
import subprocess
import sys
import xmlrpc.client
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from drop_in import HEAD, ROOT, Side, compare, program

TOOLS = ROOT / "target/imports/bin"
LOGIN = "username=admin\npassword=secret\n"
Address = str | tuple[str, int]


def exchange(side: Side, address: Address, request: bytes) -> tuple[int, bytes]:
    """Returns the status and the body of the response to a request."""
    with socket.socket(socket.AF_UNIX if isinstance(address, str) else socket.AF_INET) as connection:
        connection.settimeout(side.timeout)
        connection.connect(address)
        connection.sendall(request)
        head, _, body = connection.makefile("rb").read().partition(b"\r\n\r\n")
    return int(head.split()[1]), body


def post(side: Side, body: bytes, address: Address = "", login: str = "") -> tuple[int, bytes]:
    header = b"Authorization: Basic " + base64.b64encode(login.encode()) + b"\r\n" if login else b""
    request = b"POST /RPC2 HTTP/1.0\r\n%sContent-Length: %d\r\n\r\n%s" % (header, len(body), body)
    return exchange(side, address or str(side.directory / "supervisor.sock"), request)


def call(side: Side, method: str, *arguments: Any) -> Any:
    """Returns the result of a method, or the text of its fault."""
    _, body = post(side, xmlrpc.client.dumps(arguments, method if "." in method else f"supervisor.{method}").encode())
    try:
        return xmlrpc.client.loads(body.decode())[0][0]
    except xmlrpc.client.Fault as fault:
        return f"fault {fault.faultCode}: {fault.faultString}"


def stable(value: object) -> object:
    """Removes what depends on the time, on PIDs, on random names and on the order of exits."""
    if isinstance(value, dict):
        varying = ("start", "stop", "now", "pid")
        return {key: bool(it) if key in varying else stable(it) for key, it in sorted(value.items())}
    if isinstance(value, list):
        items = [stable(it) for it in value]
        return sorted(items, key=str) if value and isinstance(value[0], dict) and "status" in value[0] else items
    if isinstance(value, str):
        value = re.sub(r"pid \d+, uptime \S+|\w{3} \d\d \d\d:\d\d [AP]M", "TIME", value)
        return re.sub(r"\S+---\S+\.log", "auto", value)
    return value


def note(side: Side, method: str, *arguments: object) -> None:
    result = stable(call(side, method, *arguments))
    side.note(f"{method}{arguments}:")
    for item in result if isinstance(result, list) else [result]:
        side.note(f"  {item!r}")


def read(side: Side, name: str) -> str:
    file = side.directory / name
    return file.read_text() if file.exists() else ""


def free_address() -> tuple[str, int]:
    """Returns a port on a random loopback address, where no other test can take it in the meantime."""
    with socket.socket() as probe:
        probe.bind((f"127.{random.randrange(1, 255)}.{random.randrange(256)}.{random.randrange(1, 255)}", 0))
        host, port = probe.getsockname()
    return host, port


def methods(side: Side) -> None:
    (side.directory / "echo").write_text('echo "$$ run" >> "runs/$1:$1"; echo "$2"; exec cat >> "$1.input"\n')
    sections = [
        "[program:cat]\ncommand=sh echo cat hello\nstartsecs=0\nstdout_logfile=%(here)s/cat.log\n",
        "[eventlistener:remote]\ncommand=sh echo remote READY\nstartsecs=0\nevents=REMOTE_COMMUNICATION\npriority=-1\n",
        program("off", autostart="false", stdout_logfile="NONE", redirect_stderr="true", stopasgroup="true", stopsignal="INT"),
        program("bad", "broken", startsecs=1000, startretries=0),
        program("queue", numprocs=2, process_name="q%(process_num)d", priority=5, directory="%(here)s/work", exitcodes="0,2"),
        program("once", autorestart="false"),
    ]
    side.write("".join(sections))
    side.start("-n", "-c", "supervisord.conf", "-i", "site")
    once = call(side, "getProcessInfo", "once")["pid"]
    note(side, "signalProcess", "once", "HUP")
    side.settle(once)

    for method in call(side, "system.listMethods"):
        side.note(f"{method}: {call(side, 'system.methodSignature', method)}, help: {bool(call(side, 'system.methodHelp', method))}")
    for method in ("getAPIVersion", "getSupervisorVersion", "getIdentification", "getState", "getAllProcessInfo", "reloadConfig"):
        note(side, method)
    # supervisord reports the priority of a listener's pool for the group, and the default for its processes.
    side.note(stable([info for info in call(side, "getAllConfigInfo") if info["name"] != "remote"]))
    side.note(call(side, "getPID") == side.pid)
    side.note([os.path.exists(info["stdout_logfile"]) for info in call(side, "getAllProcessInfo")])

    side.until("the output", lambda: read(side, "cat.log"))
    for offset, length in [(0, 0), (1, 2), (-3, 0), (-3, 1), (0, -1), (100, 0), (-100, 0), (0, 3), (4, 5), (6, 5), (-1, 3)]:
        note(side, "readProcessStdoutLog", "cat", offset, length)
        note(side, "tailProcessStdoutLog", "cat", offset, length)

    calls: list[tuple[Any, ...]] = [
        ("nothing",), ("no.thing",), ("getProcessInfo",), ("getState", 1), ("system.methodHelp", "nothing"),
        ("getProcessInfo", "queue:*"), ("getProcessInfo", "queue"), ("getProcessInfo", "nothing:q0"), ("startProcess", "cat"),
        ("startProcess", "bad"), ("startProcess", "nothing:*"), ("stopProcess", "off"), ("stopProcessGroup", "nothing"),
        ("stopProcess", "queue:*"), ("getProcessInfo", "queue:q0"), ("startProcessGroup", "queue"), ("startProcessGroup", "queue"),
        ("signalProcess", "cat", "NOTHING"), ("signalProcess", "bad", "HUP"), ("signalProcess", "cat", 18),
        ("signalProcess", "cat", 0), ("signalProcess", "off", "0"), ("readProcessStdoutLog", "cat", 1.0, 2.0),
        ("signalProcessGroup", "queue", "NOTHING"), ("signalAllProcesses", "CONT"), ("sendProcessStdin", "cat", "\u00e4 <&>\n"),
        ("sendProcessStdin", "bad", "x"), ("sendProcessStdin", "cat", 3), ("sendRemoteCommEvent", "kind", "data"),
        ("readProcessStdoutLog", "off", 0, 0), ("readProcessStderrLog", "off", 0, 0), ("tailProcessStdoutLog", "off", 0, 10),
        ("readProcessStdoutLog", "queue:*", 0, 0), ("readLog", -20, 1), ("clearProcessLogs", "cat"), ("readProcessLog", "cat", 0, 0),
        ("addProcessGroup", "cat"), ("addProcessGroup", "nothing"), ("removeProcessGroup", "cat"), ("removeProcessGroup", "nothing"),
        ("removeProcessGroup", "bad"), ("system.multicall", [
            {"methodName": "supervisor.getState"}, {"methodName": "system.multicall", "params": [[]]}, {"params": []},
            {"methodName": "supervisor.stopProcess", "params": ["nothing"]}, {"methodName": "supervisor.getVersion", "params": []},
        ]),
    ]  # fmt: skip
    for method, *arguments in calls:
        note(side, method, *arguments)
    side.until("the input and the event", lambda: read(side, "cat.input") and read(side, "remote.input").endswith("data"))
    side.note(read(side, "cat.input") + re.sub(r" serial:\d+", "", read(side, "remote.input")))
    side.until("the logged start", lambda: "spawned: 'cat'" in call(side, "readLog", 0, 0))
    note(side, "clearLog")
    side.note("spawned: 'cat'" in call(side, "readLog", 0, 0))

    note(side, "startProcess", "off", False)
    side.settle()
    side.write("".join(sections[:3]) + program("once", "2") + "[program:missing]\ncommand=/no/such/file\nautostart=false\nstartretries=0\n")
    for method, *arguments in [("reloadConfig",), ("addProcessGroup", "missing"), ("startProcess", "missing"), ("stopAllProcesses",)]:
        note(side, method, *arguments)
    side.write("[program:broken]\n")
    side.note(call(side, "reloadConfig").split(":")[:2])

    side.write(program("new"))
    note(side, "restart")
    side.until("the new program", lambda: side.runs("new:new"))
    note(side, "shutdown")
    side.until("the supervisor to exit", side.has_exited)


def shell(side: Side, tool: Path, options: list[str], lines: str) -> None:
    command = [str(tool), "-c", "supervisord.conf", *options]
    result = subprocess.run(command, cwd=side.directory, env=side.environment, input=lines, capture_output=True, text=True, check=False)
    side.note(f"{lines!r}: {result.returncode}")
    for line in result.stdout.splitlines():
        side.note(f"  {stable(line)}")


def supervisorctl(side: Side) -> None:
    """Uses the real supervisorctl on both sides, and then the one that belongs to the side."""
    host, port = free_address()
    side.write(program("web") + program("late", autostart="false"), HEAD + f"[inet_http_server]\nport={host}:{port}\n{LOGIN}")
    side.start("-n", "-c", "supervisord.conf")
    side.until("the output", lambda: call(side, "readProcessLog", "web", 0, 0))

    remote = ["-s", f"http://{host}:{port}", "-u", "admin", "-p"]
    shell(side, TOOLS / "supervisorctl", [*remote, "wrong", "status"], "")
    shell(side, TOOLS / "supervisorctl", [*remote, "secret"], "tail web\nstart late\nstop late\navail\nreread\nversion\nexit\n")
    for arguments in (["tail", "-f", "web"], ["maintail", "-f"]):
        with open(side.directory / "followed", "w") as output:
            command = [str(TOOLS / "supervisorctl"), "-c", "supervisord.conf", *arguments]
            follower = subprocess.Popen(command, cwd=side.directory, env=side.environment | {"PYTHONUNBUFFERED": "1"}, stdout=output)
        side.until("the followed log", lambda: "web" in read(side, "followed"))
        follower.terminate()
        follower.wait()

    shell(side, side.directory / "bin/supervisorctl", [], "clear web\n\ntail web\nclear nothing\nstop web\nfrob\n")
    side.until("the logged stop", lambda: "stopped: web" in side.call("supervisorctl", "-c", "supervisord.conf", "maintail").stdout)


def own_client(side: Side) -> None:
    """Uses the supervisorctl that belongs to the side over TCP, also with a program that does not stop."""
    host, port = free_address()
    head = HEAD + f"[inet_http_server]\nport={host}:{port}\n{LOGIN}"
    stuck = program("stuck", stopsignal="WINCH", stopwaitsecs=1000)
    queue = program("queue", numprocs=2, process_name="q%(process_num)d")
    side.write(program("web") + stuck + queue + program("late", autostart="false"), head)
    side.start("-n", "-c", "supervisord.conf")
    side.until("the output", lambda: call(side, "readProcessLog", "web", 0, 0))

    call(side, "stopProcess", "stuck", False)
    side.until("the stop", lambda: call(side, "getProcessInfo", "stuck")["statename"] == "STOPPING")
    note(side, "signalProcess", "stuck", "CONT")
    shell(side, side.directory / "bin/supervisorctl", ["signal", "0", "stuck"], "")
    shell(side, side.directory / "bin/supervisorctl", ["signal", "kill", "stuck"], "")
    side.settle()

    for url, password in ((f"http://{host}:{port}", "wrong"), ("http://{}:{}".format(*free_address()), "secret"), ("unix://none", "")):
        side.note(side.call("supervisorctl", "-c", "supervisord.conf", "-s", url, "-u", "admin", "-p", password, "stop", "web").returncode)

    side.write(program("web", "2") + queue + program("new"), head)
    remote = ["-s", f"http://{host}:{port}", "-u", "admin", "-p", "secret"]
    lines = "tail web\nstart late\nstop late\nsignal CONT web\nreread\navail\nupdate new\nclear web\nversion\nremove late\n"
    shell(side, side.directory / "bin/supervisorctl", remote, lines)
    side.until("the new program", lambda: side.runs("new:new"))
    for line in ("stop queue:* nothing", "update", "shutdown"):
        side.control(" ".join([*remote, line]))
    side.until("the supervisor to exit", side.has_exited)
    side.transcript = [line.replace(f"{host}:{port}", "ADDRESS") for line in side.transcript]


def reloads(side: Side) -> None:
    """Changes the passwords, the port and the socket, and reloads in each of the three ways."""
    ports = [free_address(), free_address()]
    addresses: list[Address] = [*ports, str(side.directory / "supervisor.sock"), str(side.directory / "moved.sock")]
    request = xmlrpc.client.dumps((), "supervisor.getState").encode()

    def answer(address: Address, login: str) -> int | None:
        try:
            return post(side, request, address, login)[0]
        except OSError:
            return None

    def write(version: int, socket_keys: str, port_keys: str) -> None:
        head = HEAD.replace("file=%(here)s/supervisor.sock\n", socket_keys)
        side.write(program("web", str(version)), head + (f"[inet_http_server]\n{port_keys}" if port_keys else ""))

    first, second = (f"port={host}:{port}\n" for host, port in ports)
    usual, moved = "file=%(here)s/supervisor.sock\n", "file=%(here)s/moved.sock\nchmod=0770\n"
    other = LOGIN.replace("secret", "other")
    write(0, usual, first)
    side.start("-n", "-c", "supervisord.conf")

    for version, (socket_keys, port_keys) in enumerate([(usual, first + LOGIN), (usual + LOGIN, second + other), (moved, "")], 1):
        write(version, socket_keys, port_keys)
        if version == 1:
            side.control("reload")
        elif version == 2:
            note(side, "restart")
        else:
            os.kill(side.pid, signal.SIGHUP)
        side.until("the new run", partial(lambda count: len(side.runs("web:web")) > count, version))
        for login in ("", "admin:secret", "admin:other"):
            side.note(f"{login}: {[answer(address, login) for address in addresses]}")
    side.note(oct((side.directory / "moved.sock").stat().st_mode))


def passwords(side: Side) -> None:
    """Tries both servers with a password, and the port alone."""
    address = free_address()
    path = str(side.directory / "supervisor.sock")
    port = f"[inet_http_server]\nport={address[0]}:{address[1]}\n"
    digest = hashlib.sha1(b"other").hexdigest()
    request = xmlrpc.client.dumps((), "supervisor.getState").encode()
    unix = f"[unix_http_server]\nfile={path}\nusername=local\npassword={{SHA}}{digest}\n"
    head = re.sub(r"\[unix_http_server\]\n.*\n", "", HEAD)

    for servers in (unix + port + LOGIN, port):
        (side.directory / "url").unlink(missing_ok=True)
        side.write("[program:url]\ncommand=sh -c 'echo $SUPERVISOR_SERVER_URL > url; exec sleep 1000'\n", head + servers)
        side.note(side.call("supervisord", "-c", "supervisord.conf").returncode)
        side.until("the URL", lambda: read(side, "url") and read(side, "daemon.pid"))
        side.pid = int(read(side, "daemon.pid"))

        side.note(read(side, "url").replace(f"{address[0]}:{address[1]}", "ADDRESS"))
        for login in ("", "admin:secret", "admin:wrong", "local:other", "local:secret", f"local:{{SHA}}{digest}"):
            targets: list[Address] = [address, path] if servers != port else [address]
            side.note(f"{login}: {[post(side, request, target, login)[0] for target in targets]}")
        side.note(f"a second one: {side.call('supervisord', '-c', 'supervisord.conf').returncode}")
        side.close()


def bad_requests(side: Side) -> None:
    """supervisord has no limits, so only woodward gets these requests."""
    if side.is_real:
        return
    address = free_address()
    side.write(program("web"), HEAD + f"[inet_http_server]\nport={address[0]}:{address[1]}\n")
    side.start("-n", "-c", "supervisord.conf")
    side.transcript.clear()

    start = b"<methodCall><methodName>system.multicall</methodName><params><param>"
    for expected, (status, _) in [
        (400, post(side, b"junk")),
        (400, post(side, start + b"<value><array><data>" * 20_000)),
        (400, post(side, start + b"<value a='/>'><!-- </value> -->" * 20_000)),
        (400, post(side, b"<!DOCTYPE methodCall [<!ENTITY a 'system.listMethods'>]><methodCall><methodName>&a;</methodName></methodCall>")),
        (413, exchange(side, address, b"POST /RPC2 HTTP/1.1\r\nContent-Length: 2000000\r\n\r\n")),
        (411, exchange(side, address, b"POST /RPC2 HTTP/1.1\r\n\r\n")),
        (431, exchange(side, address, b"POST /RPC2 HTTP/1.1\r\nLong: " + b"x" * 9000 + b"\r\n\r\n")),
        (400, exchange(side, address, b"POST /RPC2?x=1 HTTP/1.1\r\nContent-Length: 0\r\n\r\n")),
        (404, exchange(side, address, b"GET /v1/settings HTTP/1.1\r\n\r\n")),
        (404, exchange(side, address, b"GET /index.html?action=stopall HTTP/1.1\r\n\r\n")),
    ]:
        if status != expected:
            side.note(f"{status} instead of {expected}")
    if b"woodward web" not in exchange(side, address, b"GET / HTTP/1.1\r\n\r\n")[1] or len(side.runs("web:web")) != 1:
        side.note("the page does not name woodward web, or the program was restarted")
    side.until("the note about the password", lambda: "has no password" in read(side, "console"))
    if "warning" in read(side, "console"):
        side.note(read(side, "console"))


def superlance(side: Side) -> None:
    """memmon restarts a program that is too large, and httpok one whose URL does not answer."""
    host, port = free_address()
    listeners = {"memmon": "-p large=1KB -p small=1GB", "httpok": f"-p deaf -t 1 http://{host}:{port}/"}
    sections = [f"[eventlistener:{name}]\ncommand={TOOLS / name} {options}\nevents=TICK_5\n" for name, options in listeners.items()]
    side.write("".join(sections) + program("large") + program("small") + program("deaf"))
    side.note(side.call("supervisord", "-c", "supervisord.conf").returncode)
    side.until("the PID file", lambda: read(side, "daemon.pid"))
    side.pid = int(read(side, "daemon.pid"))

    side.until("the restarts", lambda: len(side.runs("large:large")) > 1 and len(side.runs("deaf:deaf")) > 1)
    side.until("the small program", lambda: side.runs("small:small"))
    side.note(len(side.runs("small:small")))
    side.note([read(side, "daemon.log").count(f"spawned: '{name}'") for name in listeners])


def dependent_startup(side: Side) -> None:
    starter = f"command={TOOLS}/supervisord-dependent-startup -c %(here)s/supervisord.conf\nevents=PROCESS_STATE\n"
    waits = {"autostart": "false", "dependent_startup": "true", "startsecs": 1}
    side.write(
        f"[eventlistener:starter]\n{starter}autorestart=unexpected\nstartretries=0\nstartsecs=0\nbuffer_size=100\n"
        + program("first", **waits)
        + program("second", dependent_startup_wait_for="first:running", **waits)
        + program("third", dependent_startup_wait_for="second:running", **waits)
    )
    side.note(side.call("supervisord", "-c", "supervisord.conf").returncode)
    side.until("the PID file", lambda: read(side, "daemon.pid"))
    side.pid = int(read(side, "daemon.pid"))

    side.until("the last program", lambda: "success: third" in read(side, "daemon.log"))
    side.note(re.findall(r"(spawned|success): '?(first|second|third)", read(side, "daemon.log")))


def main() -> None:
    scenarios = {it.__name__: it for it in (superlance, dependent_startup, methods, supervisorctl, own_client, reloads, passwords, bad_requests)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("woodward", type=os.path.abspath)
    parser.add_argument("--only", choices=list(scenarios), action="append")
    parser.add_argument("--timeout", type=float, default=60)
    arguments = parser.parse_args()
    os.umask(0o022)

    with ThreadPoolExecutor(3) as pool:
        names = arguments.only or scenarios
        results = list(pool.map(lambda name: compare(name, scenarios[name], arguments.woodward, arguments.timeout), names))
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
