"""Busy services, timeouts, revisions, problems and shutdown, with both clients."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import time
from datetime import timedelta
from pathlib import Path
from typing import Any, Callable

import pytest

import woodward
from woodward import service
from woodward.testing import Tree, TreeFactory

CAMERA = """
import signal
from woodward import service

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
with service.busy():
    with service.busy():
        pass
    service.ready()
    signal.sigwait([signal.SIGUSR1])
signal.pause()
"""

SHOP = """
id = "shop"
vars.release = "exec sleep 1000"
[[child]]
id = "web"
command = ["sh", "-c", "echo up; ${release}"]
ready = { log = "up" }
[[child]]
id = "broken"
autostart = false
command = "false"
ready = { notify = true }
"""


class Blocking:
    """Runs each method of the asyncio client to its end."""

    def __init__(self, socket: Path) -> None:
        self.client = woodward.AsyncClient(socket)

    def __getattr__(self, name: str) -> Any:
        return lambda *args, **options: asyncio.run(getattr(self.client, name)(*args, **options))


Connect = Callable[[Tree], woodward.Client]


@pytest.fixture(params=[woodward.Client, Blocking])
def connect(request: pytest.FixtureRequest) -> Connect:
    return lambda tree: request.param(tree.directory / "sock")


def wait_for(condition: Callable[[], object]) -> None:
    end = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.2)


def test_a_busy_block_delays_a_stop_unless_it_is_now(woodward_tree: TreeFactory, connect: Connect, tmp_path: Path) -> None:
    (tmp_path / "camera.py").write_text(CAMERA)
    client = connect(woodward_tree(f"""
        id = "site"
        [[child]]
        id = "camera"
        command = ["{sys.executable}", "{tmp_path}/camera.py"]
        ready = {{ notify = true }}
        busy = {{ notify = true, max = "1h" }}
    """))
    pid = client.status("camera")[0].pid

    with pytest.raises(woodward.Timeout) as late:
        client.stop("camera", timeout="500ms")
    assert late.value.code == 75
    wait_for(lambda: client.status("camera")[0].delayed is None)
    assert client.status("camera")[0].pid == pid

    client.restart("camera", now=True, timeout=timedelta(minutes=2))
    assert client.status("camera")[0].pid != pid

    client.signal("camera", "SIGUSR1")
    client.stop("camera", timeout=120)
    assert client.status("camera")[0].state == "stopped"


def test_a_busy_file_exists_until_the_last_block_ends(tmp_path: Path) -> None:
    file = tmp_path / "exposing"
    with pytest.raises(KeyError), service.busy(file):
        with service.busy(str(file)):
            pass
        assert file.exists()
        raise KeyError
    assert not file.exists()


def test_a_timeout_covers_a_daemon_that_does_not_respond(woodward_tree: TreeFactory, connect: Connect) -> None:
    client = connect(woodward_tree(SHOP))
    with pytest.raises(woodward.Error, match="cannot read the duration"):
        client.stop("web", timeout="soon")

    daemon = client.daemons()[0].pid
    os.kill(daemon, signal.SIGSTOP)
    try:
        with pytest.raises(woodward.Timeout):
            client.apply(dry_run=True, timeout=0.1)
    finally:
        os.kill(daemon, signal.SIGCONT)


def test_revisions_can_be_listed_and_rolled_back(woodward_tree: TreeFactory, connect: Connect) -> None:
    tree = woodward_tree(SHOP)
    client = connect(tree)
    wait_for(lambda: [revision.state for revision in client.revisions()] == ["live"])

    client.apply(tree.file, "longer", variables={"release": "exec sleep 2000"}, now=True)
    [second] = client.revisions("shop", 2)
    assert (second.in_effect, second.message) == (True, "longer")
    assert "exec sleep 2000" in [change["to"] for change in second.difference]

    client.rollback(dry_run=True, exact=False, environment="current")
    client.rollback("shop")
    assert [(it.number, it.rollback_to) for it in client.revisions() if it.in_effect] == [(3, 1)]

    # The shell cannot parse this release, so it never becomes ready.
    with pytest.raises(woodward.Error):
        client.apply(tree.file, variables={"release": ")"}, rollback=True, timeout="2m")
    assert client.revisions("shop", 4)[0].rolled_back_by == 5
    assert client.is_up("web")


def test_problems_can_be_listed_and_silenced(woodward_tree: TreeFactory, connect: Connect) -> None:
    client = connect(woodward_tree(SHOP))
    with pytest.raises(woodward.Error):
        client.start("broken")
    wait_for(lambda: any(problem.path == "shop/broken" for problem in client.problems()))

    [silence] = client.silence("broken", "known", lasts="2h")
    assert (silence.path, silence.text) == ("shop/broken", "known")
    assert round((silence.until - silence.since) / timedelta(hours=1)) == 2
    assert [problem.path for problem in client.problems() if problem.silence] == ["shop/broken"]

    with pytest.raises(woodward.Error):
        client.silence("", lasts=60)
    client.silence(None, lasts=600)
    assert sorted(silence.path for silence in client.silences()) == ["", "shop/broken"]
    assert len(client.unsilence(None)) == 2
    assert client.silences() == []


@pytest.mark.parametrize("is_stopped", [False, True])
def test_shutdown_returns_when_woodward_has_exited(woodward_tree: TreeFactory, connect: Connect, is_stopped: bool) -> None:
    client = connect(woodward_tree(SHOP))
    pid = client.status("web")[0].pid
    if is_stopped:
        client.stop("shop")
    with pytest.raises(woodward.Error, match="cannot find the tree"):
        client.shutdown("other")

    client.shutdown("shop", timeout=120)
    assert not Path(f"/proc/{pid}").exists()
    with pytest.raises(woodward.NoDaemon):
        client.status()


@pytest.mark.parametrize("command", ["stop", "shutdown"])
def test_a_failed_stop_command_raises_with_its_output(woodward_tree: TreeFactory, connect: Connect, command: str) -> None:
    dome = "id = 'dome'\ncommand = 'sleep 1000'\nstop.command = ['sh', '-c', 'echo jammed; exit 3']"
    client = connect(woodward_tree(f"id = 'site'\n[[child]]\n{dome}"))

    with pytest.raises(woodward.Error, match="site/dome is down, but did not stop cleanly") as raised:
        getattr(client, command)("site")
    assert raised.value.lines == ("jammed",)
