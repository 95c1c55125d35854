"""Finds the woodward program."""

from __future__ import annotations

import os
from importlib import metadata


def find_program() -> str:
    """Returns the program that `WOODWARD_PROGRAM` names, the one from this package's wheel, or a name for `PATH`.

    The wheel's program is not in `PATH` when its virtual environment is used without being activated.
    """
    if named := os.environ.get("WOODWARD_PROGRAM"):
        return named
    try:
        files = metadata.files("woodward") or []
    except metadata.PackageNotFoundError:
        files = []
    programs = (os.path.normpath(file.locate()) for file in files if file.parts[-2:] == ("bin", "woodward"))
    return next(filter(os.path.isfile, programs), "woodward")
