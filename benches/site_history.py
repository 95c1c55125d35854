"""A site of 50 services and three jobs, and a history of any length for it, in woodward's own format."""

import os
import random
import time
import zlib
from collections.abc import Iterator
from pathlib import Path

MINUTE, DAY = 60_000, 86_400_000
GROUPS = [f"site/group{n}" for n in range(5)]
SERVICES = [f"{group}/service{n}" for group in GROUPS for n in range(10)]
FLAPPING = SERVICES[7]
# The interval of each job, in minutes.
JOBS = {"site/poll": 5, "site/sync": 15, "site/report": 60}
SUPERVISOR = '{"supervisor":true}'


def tree() -> str:
    text = 'id = "site"\n[defaults]\noutput = "null"\n'
    for group in GROUPS:
        text += f'[[child]]\nid = "{group.split("/")[1]}"\n'
        text += "".join(f'[[child.child]]\nid = "service{n}"\ncommand = "sleep 100000"\n' for n in range(10))
    for job, minutes in JOBS.items():
        text += f'[[child]]\nid = "{job.split("/")[1]}"\nkind = "oneshot"\ncommand = "true"\nschedule.every = "{minutes}m"\n'
    return text


class Generator:
    """Produces the events that a daemon would have recorded."""

    def __init__(self) -> None:
        self.seq = self.at = self.incident = self.last_generation = self.crashes = self.events = 0
        self.generations: dict[str, int] = {}

    def event(self, path: str, kind: str, text: str, fields: str = "", in_incident: bool = True) -> bytes:
        self.seq += 1
        self.at += 2
        self.events += 1
        incident, generation = (self.incident, self.generations[path]) if in_incident else (0, 0)
        rest = f',"fields":{fields}' if fields else ""
        fact = (
            f'{{"seq":{self.seq},"at":{self.at},"incident":{incident},"path":"{path}","generation":{generation},'
            f'"kind":"{kind}","text":"{text}"{rest}}}'
        ).encode()
        return b'{"crc":"%08x","fact":%s}\n' % (zlib.crc32(fact), fact)

    def starting(self, path: str, fields: str = "") -> bytes:
        self.last_generation += 1
        self.generations[path] = self.last_generation
        return self.event(path, "starting", "starting", fields)

    def start_service(self, path: str) -> Iterator[bytes]:
        yield self.starting(path)
        pid = 1000 + self.last_generation
        yield self.event(path, "started", f"started, pid {pid}, generation {self.last_generation}", f'{{"pid":{pid}}}')
        yield self.event(path, "ready", "ready")

    def boot(self) -> Iterator[bytes]:
        self.seq, self.incident, self.last_generation = 0, 1, 0
        yield self.event("", "daemon_started", "daemon started, woodward 0.2.0, pid 700", f'{{"boot":"{self.at}"}}', False)
        yield self.starting("site", SUPERVISOR)
        for group in GROUPS:
            yield self.starting(group, SUPERVISOR)
            for path in SERVICES:
                if path.startswith(group):
                    yield from self.start_service(path)
            yield self.event(group, "ready", "ready")
        yield self.event("site", "ready", "ready")

    def crash(self, path: str) -> Iterator[bytes]:
        self.incident += 1
        self.crashes += 1
        yield self.event(path, "ended", "ended: exit 1", '{"asked":false,"exit":"exit 1","exit_code":1,"reason":"crash"}')
        yield self.event(path, "report_child_terminated", "report: child_terminated, crash", '{"reason":"crash"}')
        fields = '{"count":1,"intensity":5,"others":0,"own_limit":false,"period":600,"strategy":"one_for_one"}'
        yield self.event(path, "restart", "one_for_one: restart 1 of 5 in 10m", fields)
        yield from self.start_service(path)

    def run_job(self, path: str) -> Iterator[bytes]:
        self.incident += 1
        due = time.gmtime(self.at // 1000)
        text = time.strftime("starting the run due %a %Y-%m-%d %H:%M:%S UTC", due)
        yield self.event(path, "job_due", text, time.strftime('{"due":"%Y-%m-%dT%H:%M:%S.000Z"}', due), False)
        yield self.starting(path)
        yield self.event(path, "started", "started")
        yield self.event(path, "ended", "ended: exit 0", '{"asked":false,"exit":"exit 0","exit_code":0,"reason":"normal"}')
        yield self.event(path, "done", "done")

    def lines(self, days: int, end: int) -> Iterator[bytes]:
        # The minutes are counted down, so that the last day is the same in every history.
        for minute in range(days * 1440, 0, -5):
            self.at = end - minute * MINUTE
            if minute == days * 1440 or minute % (30 * 1440) == 0:
                yield from self.boot()
            for path, interval in JOBS.items():
                if minute % interval == 0:
                    yield from self.run_job(path)
            if minute % 20 == 0:
                yield from self.crash(FLAPPING)
            if minute % 1440 % 300 == 5:
                yield from self.crash(random.Random(minute).choice(SERVICES))


def write(state: Path, lines: Iterator[bytes], file_size: int) -> int:
    """Writes the lines to the rotated files of a new state directory, and returns their size."""
    history = state / "site" / "history"
    history.mkdir(parents=True)
    for private in (history, history.parent, state):
        private.chmod(0o700)
    files = [bytearray()]
    for line in lines:
        if len(files[-1]) + len(line) > file_size:
            files.append(bytearray())
        files[-1] += line
    for age, content in enumerate(reversed(files)):
        with open(history / (f"history.jsonl.{age}" if age else "history.jsonl"), "wb") as file:
            file.write(content)
            # Otherwise the daemon's first sync would pay for writing the generated events.
            os.fsync(file.fileno())
    return sum(map(len, files))
