"""The files of the alert queue. An alert has the same name in each of these directories below STATE.

pending/   acknowledged alerts that have no result yet
results/   the output of each analysis
failed/    alerts that were set aside
tries/     one line for each analysis of an alert that has begun
progress/  one file for each worker, touched whenever it is idle or finishes an alert
tmp/       files that are still being written
"""

import contextlib
import hashlib
import os
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO


def name_of(ivorn: str, alert: bytes) -> str:
    """Returns the file name of an alert. Only identical alerts share a name."""
    return hashlib.sha256(alert).hexdigest()[:16] + "_" + re.sub(r"[^A-Za-z0-9]", "_", ivorn[-60:])


def sync(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def create(state: Path, directory: str, name: str) -> Iterator[IO[bytes]]:
    """Yields a file that gets its name only once it is complete and on disk. An existing file of that name is kept."""
    with tempfile.NamedTemporaryFile(dir=state / "tmp") as new:
        yield new.file
        new.flush()
        os.fchmod(new.fileno(), 0o644)
        os.fsync(new.fileno())
        with contextlib.suppress(FileExistsError):
            os.link(new.name, state / directory / name)
    sync(state / directory)


def require_room(state: Path) -> None:
    """Raises OSError if the disk is full or cannot be written."""
    with tempfile.TemporaryFile(dir=state / "tmp") as probe:
        probe.write(os.urandom(1 << 16))
        probe.flush()
        os.fsync(probe.fileno())
