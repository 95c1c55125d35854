"""Adds the woodward program to the wheel, and tags the wheel with the platform that the program needs.

WOODWARD_WHEEL_PROGRAM names a program that is already built. Without it, cargo builds one with the profile in
WOODWARD_WHEEL_PROFILE, which defaults to release. WOODWARD_WHEEL_NOTICES names a file with the licences of the crates.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ELF_MACHINES = {62: "x86_64", 183: "aarch64"}


def compile_program(root: str) -> Path:
    """Builds the program and returns its path."""
    if shutil.which("cargo") is None:
        sys.exit("cannot build woodward: cargo is not installed\nhint: install Rust with rustup, or install a wheel")
    profile = os.environ.get("WOODWARD_WHEEL_PROFILE", "release")
    command = ["cargo", "build", "--locked", "--profile", profile, "--bin", "woodward"]
    messages = subprocess.check_output([*command, "--message-format=json-render-diagnostics"], cwd=root)
    [program] = filter(None, (json.loads(line).get("executable") for line in messages.splitlines()))
    return Path(program)


def platform_tag(program: Path) -> str:
    """Returns the tag with which pip refuses the wheel on another architecture or with an older glibc."""
    try:
        content = program.read_bytes()
    except OSError as error:
        sys.exit(f"cannot read {program}: {error.strerror}")
    machine = ELF_MACHINES.get(int.from_bytes(content[18:20], "little"))
    if not content.startswith(b"\x7fELF") or machine is None:
        sys.exit(f"cannot package {program}: it is not a Linux program for x86-64 or aarch64")
    glibc = max(map(int, re.findall(rb"\0GLIBC_2\.(\d+)", content)), default=None)
    return f"manylinux_2_{glibc}_{machine}" if glibc else f"linux_{machine}"


class ProgramHook(BuildHookInterface):  # type: ignore[type-arg]
    """The build hook that pyproject.toml names."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Runs before hatchling collects the files of the wheel."""
        built = os.environ.get("WOODWARD_WHEEL_PROGRAM")
        program = Path(self.root, built) if built else compile_program(self.root)
        build_data["pure_python"] = False
        build_data["tag"] = f"py3-none-{platform_tag(program)}"
        build_data["shared_scripts"][str(program)] = "woodward"
        if notices := os.environ.get("WOODWARD_WHEEL_NOTICES"):
            build_data["extra_metadata"][notices] = "THIRD-PARTY-NOTICES"
