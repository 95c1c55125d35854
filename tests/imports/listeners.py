#!/usr/bin/python3 -B
"""Compares what event listeners, logs and programs receive from the real supervisord and from woodward under its name."""

import argparse
import os
import re
import signal
import stat
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from drop_in import HEAD, ROOT, Side, compare, program

# A listener appends each event to POOL.events as one line. Its argument says what it does with the pool's first event.
LISTENER = """\
pool=$SUPERVISOR_GROUP_NAME
echo "$$ listener" >> "runs/$pool:$SUPERVISOR_PROCESS_NAME"
[ "$1" != late ] || until [ -e go ]; do sleep 0.1; done
while echo READY && read -r header; do
    echo "$header $(head -c "${header##*len:}" | tr '\\n' '|')" >> "$pool.events"
    echo "this is not part of the protocol" >&2
    if mkdir "$pool.first" 2>/dev/null; then
        case $1 in
        reject) printf 'RESULT 4\\nFAIL'; continue ;;
        crash) exit 1 ;;
        hang) exec sleep 1000 ;;
        babble) echo nonsense; exec sleep 1000 ;;
        esac
    fi
    case "$1 $header" in quit*FATAL*) kill -QUIT $PPID ;; esac
    printf 'RESULT 2\\nOK'
done < /dev/stdin
"""


def listener(name: str, events: str, /, **keys: object) -> str:
    lines = [f"[eventlistener:{name}]", f"command=sh listener {name}", f"events={events}", "startsecs=0"]
    return "\n".join(lines + [f"{key}={value}" for key, value in keys.items()]) + "\n"


def read(side: Side, name: str) -> str:
    file = side.directory / name
    return file.read_text() if file.exists() else ""


def expect(side: Side, name: str, text: str, count: int = 1) -> None:
    side.until(f"{count} of {text!r} in {name}", lambda: read(side, name).count(text) >= count)


def start(side: Side, sections: str, *options: str, head: str = HEAD) -> None:
    (side.directory / "listener").write_text(LISTENER)
    side.write(sections, head)
    side.start("-n", "-c", "supervisord.conf", *options)


def events(side: Side) -> None:
    """Takes programs through all states. Only the order within one program is defined."""
    web = program("web", startsecs=1, stdout_events_enabled="true", stderr_events_enabled="true", stderr_logfile="NONE")
    sections = [
        listener("all", "EVENT", buffer_size=100),
        web,
        program("once", exitcodes="3"),
        program("bad", "broken", startsecs=1000, startretries=1),
        program("deaf", stopsignal="USR1", stopwaitsecs=1),
        "[program:missing]\ncommand=/no/such/file\nstartretries=0\n",
    ]
    start(side, "".join(sections), "-i", "shop")
    for name, number in (("web:web", signal.SIGKILL), ("once:once", signal.SIGHUP)):
        pid = side.settle()[name][1]
        os.kill(pid, number)
        side.settle(pid)
    expect(side, "all.events", "PROCESS_LOG", 4)
    side.control("stop web")
    side.control("remove web")
    expect(side, "all.events", "PROCESS_GROUP_REMOVED")
    expect(side, "all.events", "TICK_5")
    # Whether a listener still gets an event during the shutdown depends on the timing.
    received = read(side, "all.events").splitlines()
    side.close()

    side.note(all(f" serial:{number} pool:all poolserial:{number} " in line for number, line in enumerate(received)))
    side.note({int(line.rpartition("when:")[2]) % 5 for line in received if "TICK" in line})
    received = [re.sub(r"(serial|len):\d+|(pid):[1-9]\d*", r"\1\2", line) for line in received if "TICK" not in line]
    log = re.findall(r"(?m)^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3} (?!INFO waiting)(.*)", read(side, "console"))
    # supervisord repeats SIGKILL if it has not reaped the process within stopwaitsecs.
    log = [line for at, line in enumerate(log) if not (line.startswith("WARN killing") and line in log[:at])]
    side.note(sorted(line for line in received if "PROCESS_LOG" in line))
    for name in ("web", "once", "bad", "deaf", "missing", "SUPERVISOR_STATE", "supervisord started", "received"):
        for line in received + log:
            if name in line and "PROCESS_LOG" not in line:
                side.note(re.sub(r"pid \d+|\(\d+\)", "PID", line))
    side.note(all(line in read(side, "daemon.log") for line in log))


def faults(side: Side) -> None:
    """Runs listeners that misbehave. supervisord repeats a rejected event in all pools, so the counts are only lower bounds."""
    event = "PROCESS_STATE_STOPPED"
    pair = {"numprocs": 2, "process_name": "l%(process_num)d"}
    pools = [listener("reject", event), listener("crash", event), listener("hang", event, **pair), listener("babble", event, **pair)]
    pools += [listener("late", "PROCESS_GROUP_REMOVED", buffer_size=2), listener("quit", "PROCESS_STATE_FATAL")]
    bad = program("bad", "broken", autostart="false", startsecs=1000, startretries=0)
    start(side, "".join(pools + [program(name) for name in "abc"]) + bad)

    side.control("stop a b c")
    expect(side, "console", "has entered the UNKNOWN state")
    for pool, times in (("reject", 2), ("crash", 2), ("babble", 2), ("hang", 1)):
        for name in "abc":
            expect(side, f"{pool}.events", f"processname:{name} ")
        expect(side, f"{pool}.events", "processname:", 2 + times)
    side.until("the crashed listener to return", lambda: len(side.runs("crash:crash")) == 2)

    side.control("remove a b c")
    expect(side, "console", "ERRO pool late event buffer overflowed")
    (side.directory / "go").touch()
    expect(side, "late.events", "groupname:c|")
    side.note(re.findall(r"groupname:(\w+)\|", read(side, "late.events")))

    side.call("supervisorctl", "-c", "supervisord.conf", "start", "bad")
    side.until("the listener to stop the supervisor", side.has_exited)
    side.note(side.child and side.child.wait())


def forwarding(side: Side) -> None:
    """Runs supervisor-stdlog from PyPI, also across a crash of woodward's daemon."""
    side.environment["PYTHONUNBUFFERED"] = "1"
    command = f"sh -c 'echo $$ listener >runs/log:log; exec {ROOT}/target/imports/bin/python -m supervisor_stdlog'"
    pool = listener("log", "PROCESS_LOG", command=command, result_handler="supervisor_stdlog:log_handler")
    start(side, pool + program("web", stdout_events_enabled="true", stderr_events_enabled="true"), "--silent")
    expect(side, "console", " of web", 2)
    side.note(sorted(re.findall(r".*(?:of web|INFO).*", re.sub(r"\x1b\[\d*m", "", read(side, "console")))))

    if not side.is_real:
        children = Path(f"/proc/{side.pid}/task/{side.pid}/children").read_text().split()
        daemon = next(pid for pid in children if b"\0daemon\0" in Path(f"/proc/{pid}/cmdline").read_bytes())
        os.kill(int(daemon), signal.SIGKILL)
    side.settle()
    side.control("restart web")
    expect(side, "console", " of web", 4)


def surroundings(side: Side) -> None:
    """Compares the environment, the limits, and the owners and modes of files."""
    directory = side.directory
    side.environment |= {"LISTEN_PORT": "1", "WATCHDOG_ENABLED": "no", "XDG_RUNTIME_DIR": "/x", "TMPDIR": f"{directory}/work"}
    (directory / "private.log").touch(0o600)
    (directory / "supervisor.sock").touch()
    (directory / "main.ini").write_text(
        HEAD.replace("childlogdir=%(here)s\n", "").replace("[supervisorctl]", "chmod=0766\n[supervisorctl]")
    )
    user = "nobody" if os.geteuid() == 0 else os.geteuid()
    script = r"(env; id; ulimit -n) >seen; printf '\033[1;31mred\033[0m\n'; exec sh program . 1"
    (directory / "script").write_text(script)
    (directory / "programs.ini").write_text(
        program("web", user=user, command="sh script", stdout_logfile="%(here)s/private.log", priority=1)
        + program("new", user=user, stdout_logfile="%(here)s/new.log", redirect_stderr="true")
    )
    options = ["-e", "debug", "-t", "--minfds=1100", "-y", "100", "-z", "1"]
    start(side, "", *options, head="[include]\nfiles=*.ini\n")
    expect(side, "console", "DEBG 'web' stderr output:\nerror of web\n")
    expect(side, "private.log", "out of web")
    expect(side, "new.log", "out of new")

    side.note(sorted(line for line in read(side, "seen").splitlines() if not line.startswith("WOODWARD_")))
    side.note(read(side, "private.log"))
    side.note("give up" in read(side, "console"))
    side.until("the AUTO log", lambda: list(directory.glob("work/web-stderr---supervisor-*.log")))
    for pattern in ("private.log", "new.log", "supervisor.sock", "work/web-stderr---supervisor-*.log"):
        side.note([(pattern, stat.filemode(it.st_mode), it.st_uid, it.st_gid) for it in map(os.lstat, directory.glob(pattern))])
    side.close()
    side.note(sorted(file.name for file in directory.glob("daemon.log*")))

    start(side, "", "-e", "critical", "-u", str(os.geteuid()), "-l", "quiet.log", head="[include]\nfiles=*.ini\n")
    side.close()
    side.note((directory / "quiet.log").exists())
    side.note(f"AUTO logs after a second start: {len(list(directory.glob('work/web-*.log')))}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("woodward", type=os.path.abspath)
    parser.add_argument("--timeout", type=float, default=60)
    arguments = parser.parse_args()
    os.umask(0o022)

    with ThreadPoolExecutor() as pool:
        scenarios = [events, faults, forwarding, surroundings]
        results = list(pool.map(lambda it: compare(it.__name__, it, arguments.woodward, arguments.timeout), scenarios))
    sys.exit(0 if all(results) else 1)


main()
