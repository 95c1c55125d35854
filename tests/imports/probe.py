#!/usr/bin/python3 -IS
"""The program that the comparisons run. It records how it was started and which signals it gets, and follows a script."""

import json
import os
import select
import signal
import sys
import time

HERE = os.path.dirname(os.path.abspath(__file__))
NAME = os.environ.get("SUPERVISOR_PROCESS_NAME") or os.environ.get("HONCHO_PROCESS_NAME") or os.environ["PS"]
STOP_SIGNALS = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1}


def record(event: str, **fields: object) -> None:
    with open(f"{HERE}/events", "a") as events:
        events.write(json.dumps({"name": NAME, "event": event, **fields}) + "\n")


def start_helper() -> None:
    """Forks a process that records a stop signal, and exits with its parent."""
    reader, writer = os.pipe()
    if os.fork() == 0:
        os.close(writer)
        for number in STOP_SIGNALS:
            signal.signal(number, lambda number, _: record("helper", signal=number))
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
        os.read(reader, 1)
        os._exit(0)


def main() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    with open(f"{HERE}/events") as events:
        run = events.read().count(f'{{"name": "{NAME}", "event": "start"')
    with open(f"{HERE}/scripts") as scripts:
        step = [*json.load(scripts).get(NAME, [])[run:], "stay"][0]
    with open("/proc/self/environ") as environ:
        environment = dict(pair.split("=", 1) for pair in environ.read().split("\0") if pair)
    os.write(1, f"<out {NAME} {run}>\n".encode())
    os.write(2, f"<err {NAME} {run}>\n".encode())
    if step == "stay":
        start_helper()
    seen = {
        "argv": sys.argv[1:],
        "environment": environment,
        "directory": os.getcwd(),
        "user": [os.getuid(), os.getgid(), sorted({os.getgid(), *os.getgroups()})],
        "umask": os.umask(0),
        "input is open": not select.select([0], [], [], 0)[0],
    }
    record("start", pid=os.getpid(), step=step, seen=seen)
    if step == "stay":
        record("signal", signal=signal.sigwait(STOP_SIGNALS))
    while not step.startswith("short") and not os.path.exists(f"{HERE}/release-{os.getpid()}"):
        time.sleep(0.05)
    if step.endswith("crash"):
        os.kill(os.getpid(), signal.SIGKILL)
    os._exit(0 if step == "stay" else int(step.split()[1]))


main()
