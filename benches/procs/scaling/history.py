"""Measures the queries of a history, without a daemon and with one. Seventy days fill the history of the default settings."""

import time

import site_history

from . import live
from .cost import Costs, Runner

FILE_SIZE = 8 << 20


def measure(runner: Runner, days: int) -> Costs:
    site_history.write(runner.state, site_history.Generator().lines(days, int(time.time() * 1000)), FILE_SIZE)
    service = site_history.FLAPPING
    costs = {}
    for command in (["status"], ["why"], ["why", service], ["events", "-n", "20"], ["events", "--since", "1h"], ["incidents"], ["availability"]):
        name = " ".join(command).replace(service, "PATH")
        costs[f"{name}, no daemon"] = runner.run(*command, "--state", runner.state, codes=(0, 69))

    file = runner.home / "site.toml"
    file.write_text(site_history.tree())
    with live.running(runner, file) as servers:
        return costs | live.queries(runner, servers, service)
