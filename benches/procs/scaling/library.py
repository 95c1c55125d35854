"""Measures the Rust library with `benches/embedded_growth.rs`."""

import json
import subprocess
from pathlib import Path

from .cost import Cost, Costs, Runner

SHAPES = ["wide", "listed", "after", "optional_after", "rest_for_one", "one_for_all", "fan-in", "deep", "pool"]


def build() -> Path:
    command = ["cargo", "bench", "--profile", "dist", "--no-run", "--bench", "embedded_growth", "--message-format", "json"]
    lines = subprocess.run(command, cwd=Path(__file__).parent, stdout=subprocess.PIPE, check=True).stdout.splitlines()
    return next(Path(it["executable"]) for it in map(json.loads, lines) if it.get("target", {}).get("name") == "embedded_growth")


def measure(program: Path, runner: Runner, size: int) -> Costs:
    costs = {}
    for shape in SHAPES:
        output = subprocess.run([program, shape, str(size)], cwd=runner.home, stdout=subprocess.PIPE, text=True, check=True).stdout
        for line in output.splitlines():
            operation, seconds, kib = line.split()
            costs[f"{operation}, {shape}"] = Cost(float(seconds), int(kib))
    return costs
