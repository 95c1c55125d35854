#!/usr/bin/python3 -B
"""Stops random programs under the real supervisord and under woodward, and compares which processes get which signals.

The programs have stop handlers, pipelines, and helpers inside and outside their process group. Odd seeds run without cgroups.
"""

import argparse
import os
import random
import re
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from drop_in import HEAD, Side, compare, program

# A process notes each stop signal, and only a main process may exit after it. The handler of SIGWINCH runs after those of
# earlier signals, so its answer shows that the notes are complete.
MEMBER = """\
record=work/$SUPERVISOR_PROCESS_NAME.$1
for name in HUP USR1 TERM; do
    trap "echo stopping 2>/dev/null; echo $name >> $record.signals; [ $2 = stays ] || exit" $name
done
trap 'echo >> $record.answers' WINCH
for role in "${@:3}"; do
    case $role in
    helper) bash member helper stays & ;;
    detached) setsid -f bash member detached stays ;;
    pipeline) bash member pipeline stays | cat & ;;
    esac
done
echo $$ > $record.pid
while :; do read -rt 0.2 _ <> silence; done
"""
WITHOUT_CGROUPS = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs -o ro none /sys/fs/cgroup && exec "$@"', "sh"]
WITH_IGNORED_SIGNALS = ["sh", "-c", 'trap "" HUP TTOU; exec "$@"', "sh"]


def read(side: Side, name: str) -> str:
    file = side.directory / "work" / name
    return file.read_text().strip() if file.exists() else ""


def is_alive(side: Side, member: str) -> bool:
    return side.is_program(read(side, f"{member}.pid"), ":" + member.partition(".")[0])


def has_answered(side: Side, member: str) -> bool:
    try:
        if is_alive(side, member):
            os.kill(int(read(side, f"{member}.pid")), signal.SIGWINCH)
    except ProcessLookupError:
        pass
    return (side.directory / f"work/{member}.answers").exists() or not is_alive(side, member)


def observe(side: Side, members: list[str]) -> None:
    for member in members:
        (side.directory / f"work/{member}.answers").unlink(missing_ok=True)
        side.until(f"an answer of {member}", partial(has_answered, side, member))
        # A process that is killed may not have had the time for its note.
        side.note(f"  {member}: {read(side, f'{member}.signals').split() if is_alive(side, member) else 'gone'}")


def stops(seed: int, side: Side) -> None:
    rng = random.Random(seed)
    members = []
    sections = ""
    for number, scope in enumerate(["", "killasgroup=true", "stopasgroup=true"] * 2):
        roles = rng.sample(["helper", "detached", "pipeline"], rng.choice([2, 3]))
        handler, seconds = ("exits", int(side.timeout)) if number < 3 else ("stays", 1)
        members += [f"p{number}.{role}" for role in ["main", *roles]]
        sections += f"[program:p{number}]\ncommand=bash member main {handler} {' '.join(roles)}\nstartsecs=0\n{scope}\n"
        sections += f"stopsignal={rng.choice(['TERM', 'USR1', 'HUP'])}\nstopwaitsecs={seconds}\npriority={rng.choice([10, 999])}\n"
        sections += f"redirect_stderr={rng.choice(['true', 'false'])}\n"
    side.write(sections)
    (side.directory / "member").write_text(MEMBER)
    os.mkfifo(side.directory / "silence")

    try:
        side.wrapper = WITHOUT_CGROUPS if seed % 2 else WITH_IGNORED_SIGNALS
        side.launch("-n", "-c", "supervisord.conf")
        side.until("the processes", lambda: all(read(side, f"{member}.pid") for member in members))
        for member in members:
            status = Path(f"/proc/{read(side, f'{member}.pid')}/status").read_text()
            ignored = int(re.findall(r"SigIgn:.(.*)", status)[0], 16)
            # This leaves out the signals that glibc reserves for itself, which its posix_spawn leaves ignored.
            side.note(f"{member} ignores {[int(number) for number in sorted(signal.valid_signals()) if ignored >> (number - 1) & 1]}")

        side.control("stop " + " ".join(f"p{number}" for number in rng.sample(range(6), 3)))
        observe(side, members)
        side.close()
        side.note("after the shutdown:")
        observe(side, members)
    finally:
        side.close()
        for member in members:
            if is_alive(side, member):
                os.kill(int(read(side, f"{member}.pid")), signal.SIGKILL)


def order(woodward: str, side: Side) -> None:
    """Compares the order of stops at a reload and a shutdown. Both sides use woodward's supervisorctl, and paths with a tilde."""
    (side.directory / "bin/supervisorctl").unlink()
    (side.directory / "bin/supervisorctl").symlink_to(woodward)
    script = side.directory / "program"
    script.write_text("trap 'echo $SUPERVISOR_PROCESS_NAME $SUPERVISOR_SERVER_URL >> work/stops; exit' TERM\n" + script.read_text())
    head = HEAD.replace("%(here)s", "~")
    sections = "".join(map(program, ["worker", "Zeta", "redis"])) + program("x", priority=1)
    side.write(sections, head)
    side.start("-n", "-c", "supervisord.conf")

    side.write(sections + program("added"), head)
    side.control("update")
    side.until("the added program", lambda: side.runs("added:added"))
    side.settle()
    side.control("reload")
    side.until("the new programs", lambda: all(len(side.runs(file.name)) == 2 for file in (side.directory / "runs").iterdir()))
    side.settle()

    side.control("shutdown")
    side.until("the supervisor to exit", side.has_exited)
    side.note(read(side, "stops"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("woodward", type=os.path.abspath)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=2)
    parser.add_argument("--timeout", type=float, default=60)
    arguments = parser.parse_args()
    os.umask(0o022)

    seeds = range(arguments.seed, arguments.seed + arguments.count)
    with ThreadPoolExecutor(2) as pool:
        results = list(pool.map(lambda seed: compare(f"seed {seed}", partial(stops, seed), arguments.woodward, arguments.timeout), seeds))
    results.append(compare("order", partial(order, arguments.woodward), arguments.woodward, arguments.timeout))
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
