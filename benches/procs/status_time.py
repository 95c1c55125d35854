"""Measures how long the status command of a supervisor takes, from the start of its client until the client exits."""

import os
import subprocess
import time

REPEATS = 5
# No further repeat begins after this many seconds.
BUDGET = 1.5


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


def measure(peer: str, program: str, directory: str, services: int) -> dict[str, list[float]]:
    """Return the times in milliseconds, by metric. A command that fails or omits services raises an exception."""
    # With this environment, systemctl can reach only the manager of this run.
    environment = {"PATH": os.environ["PATH"], "HOME": directory, "XDG_RUNTIME_DIR": f"{directory}/run"}
    times: dict[str, list[float]] = {}
    for metric, command in commands(peer, program, directory).items():
        taken = times[metric] = []
        while len(taken) < REPEATS and sum(taken) < BUDGET * 1000:
            began = time.monotonic()
            # With a timeout, Python would poll for the exit, which adds a millisecond.
            done = subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True)
            taken.append((time.monotonic() - began) * 1000)
            if done.stdout.count(b"\n") < (services if metric == "status_all" else 1):
                raise RuntimeError(f"`{' '.join(command)}` did not show all services")
    return times
