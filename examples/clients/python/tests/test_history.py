"""Events that the daemon no longer has in memory."""

from __future__ import annotations

import json
import time
import zlib
from datetime import datetime, timezone
from pathlib import Path

import pytest

from woodward.testing import Tree

SITE = 'id = "site"\n[[child]]\nid = "mount"\ncommand = "sleep 1000"'
EPOCH = datetime.fromtimestamp(0, timezone.utc)


def test_since_includes_evicted_events_or_warns() -> None:
    with Tree(SITE, environment={"WOODWARD_MEMORY_FACTS_PER_CHILD": "16"}) as site:
        for _ in range(6):
            site.restart("mount")
        in_memory = list(site.events())
        last = in_memory[-1].seq
        assert len(in_memory) < last

        # The history is written in the background.
        deadline = time.monotonic() + site.within
        while [event.seq for event in site.events(since=EPOCH)][:last] != list(range(1, last + 1)):
            assert time.monotonic() < deadline
            time.sleep(0.05)
        assert list(site.events("mount", since=EPOCH, n=20)) == list(site.events("mount", since=EPOCH))[-20:]

        # Even root cannot read a link to itself.
        [history] = site.directory.rglob("history.jsonl")
        history.unlink()
        history.symlink_to(history)
        for follow in (False, True):
            with pytest.warns(RuntimeWarning, match="cannot read the history"), site.events(since=EPOCH, follow=follow) as events:
                assert next(events) == in_memory[0]


def test_a_long_history_is_not_decoded_into_memory() -> None:
    with Tree(SITE) as site:
        deadline = time.monotonic() + site.within
        while not (history := next(site.directory.rglob("history.jsonl"), None)):
            assert time.monotonic() < deadline
            time.sleep(0.05)

        with history.with_suffix(".jsonl.1").open("w") as rotated:
            for n in range(1, 40_000):
                path = "site/mount" if n == 1 else "site/job"
                event = {"seq": n, "at": n, "incident": n, "path": path, "generation": n, "kind": "started", "text": ""}
                text = json.dumps({**event, "fields": {"pid": n}}, separators=(",", ":"))
                print(f'{{"crc":"{zlib.crc32(text.encode()):08x}","fact":{text}}}', file=rotated)

        # The peak would hide the growth, because it includes pages of the program that only the start needs.
        def heap_kilobytes() -> int:
            return int(Path(f"/proc/{site.daemons()[0].pid}/status").read_text().split("RssAnon:")[1].split()[0])

        before = heap_kilobytes()
        assert next(site.events("mount", since=EPOCH)).at.year == EPOCH.year
        assert heap_kilobytes() - before < 10_000
