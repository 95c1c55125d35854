"""Measures how long the status command of a supervisor takes, from the start of its client until the client exits."""

import os
import subprocess
import time

REPEATS = 5
# No further repeat begins after this many seconds.
BUDGET = 1.5
# Operators and monitors do not run a command in a loop. After this many seconds, the CPUs are idle and Linux's fast paths
# for repeated calls no longer apply.
PAUSE = 0.3
# Only trees up to this size are measured after a pause.
SMALL_TREE = 10


def commands(peer: str, program: str, directory: str) -> dict[str, list[str]]:
    """Return the commands that show all services and one service, by metric. `program` is the supervisor's executable."""
    beside = os.path.dirname(program)
    if peer == "woodward":
        status = [program, "status", "--socket", f"{directory}/sock"]
        return {"status_all": [*status, "--all"], "status_one": [*status, "s0"]}
    if peer == "supervisord":
        status = [f"{beside}/supervisorctl", "-c", f"{directory}/c.conf", "status"]
        return {"status_all": status, "status_one": [*status, "p:0"]}
    if peer == "dinit":
        client = [f"{beside}/dinitctl", "-p", f"{directory}/ctl"]
        return {"status_all": [*client, "list"], "status_one": [*client, "status", "s0"]}
    if peer == "systemd-user":
        client = ["systemctl", "--user", "--no-pager"]
        return {"status_all": [*client, "list-units", "--type=service"], "status_one": [*client, "status", "--lines=0", "s0"]}
    if peer == "s6":
        # s6 has no command that lists all services.
        return {"status_one": [f"{beside}/s6-svstat", f"{directory}/scan/s0"]}
    return {}


def typed_command(peer: str, program: str, directory: str) -> list[str]:
    """Return the status command as an operator would type it. It shows all services if the supervisor can do that."""
    if peer != "woodward":
        known = commands(peer, program, directory)
        return known.get("status_all") or known.get("status_one", [])

    # Without --socket, woodward reads its settings, searches for daemons and looks for trees that have died.
    os.makedirs(f"{directory}/sockets")
    os.symlink(f"{directory}/sock", f"{directory}/sockets/bench.sock")
    with open(f"{directory}/woodward.toml", "w") as settings:
        settings.write(f'runtime_directory = "{directory}/sockets"\n')
    return [program, "status", "--all", "--state", f"{directory}/state"]


def measure(peer: str, program: str, directory: str, services: int) -> dict[str, list[float]]:
    """Return the times in milliseconds, by metric. A command that fails or omits services raises an exception."""
    # With this environment, systemctl can reach only the manager of this run.
    environment = {"PATH": os.environ["PATH"], "HOME": directory, "XDG_RUNTIME_DIR": f"{directory}/run"}
    environment["WOODWARD_SETTINGS"] = f"{directory}/woodward.toml"
    chosen = commands(peer, program, directory)
    lines = {"status_all": services, "status_one": 1, "status_paused": services if "status_all" in chosen else 1}
    if chosen and services <= SMALL_TREE:
        chosen["status_paused"] = typed_command(peer, program, directory)

    times: dict[str, list[float]] = {}
    for metric, command in chosen.items():
        taken = times[metric] = []
        while len(taken) < REPEATS and sum(taken) < BUDGET * 1000:
            if metric == "status_paused":
                time.sleep(PAUSE)
            began = time.monotonic()
            # With a timeout, Python would poll for the exit, which adds a millisecond.
            done = subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True)
            taken.append((time.monotonic() - began) * 1000)
            if done.stdout.count(b"\n") < lines[metric]:
                raise RuntimeError(f"`{' '.join(command)}` did not show all services")
    return times
