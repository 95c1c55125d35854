"""Times the check of the components, which is due at intervals and as soon as a container has changed.

Nothing can tell woodward to run a check. So the tree starts it again at once, and the check itself waits until it is due.
"""

from __future__ import annotations

import json
import time
from contextlib import suppress
from pathlib import Path

from acs_containers import instance_directory, remove

# The seconds between two looks at the files.
INTERVAL = 0.2
# After a failure, the next check comes this many times sooner.
RETRY_FACTOR = 3
# One of these files is written when a container becomes ready or exits, and when a retry has activated a component.
MARKS = ["containers/*/ready", "containers/*/exited", "activated.json"]


def last_check_file() -> Path:
    return instance_directory() / "last-check.json"


def current_marks() -> set[str]:
    found = set()
    for pattern in MARKS:
        # A container may be restarting at this moment.
        for file in instance_directory().glob(pattern):
            with suppress(FileNotFoundError):
                found.add(f"{file} {file.stat().st_mtime_ns}")
    return found


def wait_for_change(interval: float) -> set[str]:
    """Returns the marks that the check will cover. A mark that has gone can end a fault, but cannot begin one."""
    try:
        checked, has_failed = json.loads(last_check_file().read_text())
    except (FileNotFoundError, ValueError):
        return current_marks()

    deadline = time.monotonic() + (interval / RETRY_FACTOR if has_failed else interval)
    while True:
        marks = current_marks()
        has_changed = marks != set(checked) if has_failed else not marks.issubset(checked)
        if has_changed or time.monotonic() >= deadline:
            return marks
        time.sleep(INTERVAL)


def note_check(marks: set[str], has_failed: bool) -> None:
    # On a full disk, the checks only come more often.
    with suppress(OSError):
        last_check_file().write_text(json.dumps([sorted(marks), has_failed]))


def forget_last_check() -> None:
    """Makes the next check run at once."""
    remove(last_check_file())
