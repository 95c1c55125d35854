"""The package as it is installed, against a woodward that runs: `WOODWARD_PROGRAM` names it."""

from __future__ import annotations

import asyncio
import os
import pickle
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Thread
from typing import Callable

import pytest

import woodward
from woodward import _places, service
from woodward.testing import Tree

MakeTree = Callable[..., Tree]

MOUNT = """
import signal, sys, time
from woodward import service

def end(*_):
    service.stopping("parking")
    sys.exit(0)

signal.signal(signal.SIGTERM, end)
service.status("homing\\nREADY=0")
print("mount is homing", flush=True)
service.ready("tracking")
while True:
    service.alive()
    time.sleep(0.02)
"""

CAMERA = """
import asyncio, signal, time
from woodward import service

async def main():
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, time.sleep, 1000)
    service.ready()
    service.watchdog()
    await asyncio.sleep(1000)

asyncio.run(main())
"""

SITE = """
id = "site"
intensity = 100

[[child]]
id      = "mount"
command = ["{python}", "mount.py"]
working_directory = "{here}"
ready   = {{ notify = true }}
health  = {{ watchdog = "1m" }}

[[child]]
id      = "camera"
command = ["{python}", "camera.py"]
working_directory = "{here}"
ready   = {{ notify = true }}
health  = {{ watchdog = "{silence}" }}

[[child]]
id        = "dome"
autostart = false
command   = ["sh", "-c", "echo the shutter is stuck; sleep 0.3; exec false"]
ready     = {{ notify = true }}
"""


def run_site(here: Path, woodward_tree: MakeTree, silence: str) -> Tree:
    (here / "mount.py").write_text(MOUNT)
    (here / "camera.py").write_text(CAMERA)
    return woodward_tree(SITE.format(python=sys.executable, here=here, silence=silence))


@pytest.fixture
def site(tmp_path: Path, woodward_tree: MakeTree) -> Tree:
    return run_site(tmp_path, woodward_tree, "1m")


def test_a_client_has_the_verbs_of_woodward(site: Tree) -> None:
    assert [daemon.trees for daemon in site.daemons()] == [["site"]]
    rows = site.status()
    assert [row.path for row in rows] == ["site", "site/mount", "site/camera", "site/dome"]
    assert rows[1].status_text == "tracking" and rows[1].since.utcoffset() is not None
    assert site.is_up()

    done = site.restart("mount", reason='new "firmware" & more')
    assert done.row is not None and done.row.state == "up" and done.row.restarts == 1
    assert 'new "firmware" & more' in [fact.fields.get("text") for fact in done.facts]
    assert done.facts[-1].at.year >= 2024
    assert "restart" in site.why("mount").answer

    assert site.stop("camera").path == "site/camera"
    assert not site.is_up() and site.status("camera")[0].state == "stopped"
    assert site.status("camera")[0].condition == "stopped" and site.status()[0].condition == "degraded"
    site.start("camera")
    site.hold("mount", "measuring", lasts=90)
    held = site.status("mount")[0].held
    assert held is not None and held.text == "measuring" and held.until is not None
    site.release("mount")
    assert site.status("mount")[0].held is None


def test_a_killed_service_comes_back(site: Tree) -> None:
    pid = site.status("camera")[0].pid
    assert pid is not None
    os.kill(pid, signal.SIGKILL)
    assert site.wait("camera", restarts=1).pid != pid
    assert "killed" in site.why("camera").answer


def test_a_daemon_that_was_killed_is_waited_for(site: Tree) -> None:
    os.kill(site.daemons()[0].pid, signal.SIGKILL)
    assert site.wait("camera").restarts == 0


def test_a_loop_that_hangs_is_noticed(tmp_path: Path, woodward_tree: MakeTree) -> None:
    site = run_site(tmp_path, woodward_tree, "4s")
    site.signal("camera", "SIGUSR1")
    site.wait("camera", restarts=1)
    assert "health check" in site.why("camera").answer


def test_an_error_says_what_woodward_says(site: Tree) -> None:
    with pytest.raises(woodward.Error, match="cannot find mont: no such path") as caught:
        site.restart("mont")
    assert caught.value.code == 64 and caught.value.hint == "did you mean site/mount?"
    with pytest.raises(woodward.Error) as caught:
        site.start("dome")
    assert "the shutter is stuck" in caught.value.lines and "the shutter is stuck" in str(caught.value)
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)
    with pytest.raises(woodward.NoDaemon, match="no such socket"):
        woodward.Client(site.directory / "nobody").status()


def test_apply_says_what_it_would_do_and_does_it(site: Tree) -> None:
    site.file.write_text(site.file.read_text().replace('"camera.py"]', '"camera.py", "--cooled"]'))
    for dry_run in (True, False):
        [forecast] = site.apply(site.file, dry_run=dry_run)
        what = {path.path: path.what for path in forecast.paths}
        assert what["site/mount"] == "stay" and what["site/camera"] == "restart"
    [forecast] = site.apply(dry_run=True)
    assert {path.what for path in forecast.paths} == {"stay"}
    site.file.write_text("id = ")
    with pytest.raises(woodward.Error) as caught:
        site.apply()
    assert caught.value.code == 78


def test_events_and_logs_are_iterators(site: Tree) -> None:
    assert [line.text for line in site.logs("mount")] == ["mount is homing"]
    kinds = [fact.kind for fact in site.events("mount")]
    assert kinds[-1] == "ready" and len(list(site.events("mount", n=1))) == 1
    with site.events("mount", follow=True, n=0) as facts, site.logs("mount", follow=True, n=0) as lines:
        site.restart("mount", wait=False)
        assert next(fact.kind for fact in facts) == "restart"
        assert next(lines).text == "mount is homing"
        assert facts.dropped == 0


def test_events_continue_after_a_known_event(site: Tree) -> None:
    events = list(site.events("mount"))
    for at, last in enumerate(events):
        assert list(site.events("mount", since=last.at)) == events[at + 1 :]
    with site.events("mount", since=events[0].at, follow=True) as followed:
        assert next(followed) == events[1]


IDLE = 'id = "site"\n[[child]]\nid = "a"\ncommand = "sleep 1000"\n'


@pytest.mark.parametrize("cause", ["upgrade", "daemon killed", "keeper killed"])
def test_a_follower_fails_if_the_daemon_is_lost(woodward_tree: MakeTree, cause: str) -> None:
    site = woodward_tree(IDLE)
    program = os.environ.get("WOODWARD_PROGRAM", "woodward")
    with site.events(follow=True) as events, site.logs(follow=True) as lines, ThreadPoolExecutor() as threads:
        # One stream is being read when the daemon exits, and the other is read later.
        reading = threads.submit(list, events)
        if cause == "upgrade":
            subprocess.run([program, "upgrade", "--socket", site.directory / "sock"], check=True)
        else:
            os.kill(site.daemons()[0].pid if cause == "daemon killed" else site._daemon.pid, signal.SIGKILL)
        try:
            for read in (reading.result, lambda: list(lines)):
                with pytest.raises(woodward.Error, match="cannot keep following") as raised:
                    read()
                assert raised.value.code == 75
        finally:
            if cause == "keeper killed":
                site._daemon.wait()
                subprocess.run([program, "sweep", site.file, "--state", site.directory / "state"], check=True)
            else:
                site.wait_until_up()


def test_every_follower_ends_normally_at_a_shutdown(woodward_tree: MakeTree) -> None:
    site = woodward_tree(IDLE)
    whole, one, lines = site.events(follow=True), site.events("a", follow=True), site.logs(follow=True)

    async def main() -> None:
        followed = await woodward.AsyncClient(site.directory / "sock").logs("a", follow=True)
        # The keeper is not reaped yet when the streams end.
        site._daemon.terminate()
        assert [line async for line in followed] == []

    asyncio.run(asyncio.wait_for(main(), site.within))
    assert "ended" in [event.kind for event in one]
    site.close()
    assert "tree_ended" in [event.kind for event in whole] and list(lines) == []


def test_services_find_a_program_that_is_not_in_the_search_path(woodward_tree: MakeTree, tmp_path: Path) -> None:
    program = tmp_path / "woodward-under-test"
    program.symlink_to(shutil.which(os.environ.get("WOODWARD_PROGRAM", "woodward")) or "")
    child = "id = 't'\n[[child]]\nid = 'a'\ncommand = ['sh', '-c', '{}']\nready.log = '.'\n"
    tree = woodward_tree(child.format(f"{program.name} --version; exec sleep 1000"), program=str(program))
    assert next(tree.logs()).text.startswith("woodward ")


def test_closing_a_stream_wakes_its_reader(woodward_tree: MakeTree) -> None:
    site = woodward_tree(IDLE)
    stream = site.logs(follow=True)
    results: list[list[woodward.Line]] = []
    reader = Thread(target=lambda: results.append(list(stream)), daemon=True)
    reader.start()
    while reader.is_alive() and sys._current_frames()[reader.ident or 0].f_code.co_name != "read":
        reader.join(0.01)
    stream.close()
    reader.join(site.within)
    assert results == [[]]

    async def main() -> None:
        lines = await woodward.AsyncClient(site.directory / "sock").logs(follow=True)
        asyncio.get_running_loop().call_soon(lines.close)
        assert [line async for line in lines] == []

    asyncio.run(asyncio.wait_for(main(), site.within))


def test_a_tree_can_be_given_as_a_path_in_a_string(woodward_tree: MakeTree, tmp_path: Path) -> None:
    file = tmp_path / "mode=night.toml"
    file.write_text(IDLE)
    assert woodward_tree(str(file)).status("a")[0].state == "up"
    with pytest.raises(woodward.Error, match="missing.toml"):
        woodward_tree(str(tmp_path / "missing.toml"))


def test_the_same_with_asyncio(site: Tree) -> None:
    async def main() -> None:
        client = woodward.AsyncClient(site.directory / "sock")
        async with await client.events("camera", follow=True, n=0) as facts:
            done, kinds = await asyncio.gather(client.restart("camera", "cooling"), first(facts, "ready"))
        assert done.row is not None and done.row.state == "up"
        assert kinds[0] == "restart" and kinds[-1] == "ready"
        assert [line.text async for line in await client.logs("mount")] == ["mount is homing"]
        with pytest.raises(woodward.Error, match="no such path"):
            await client.why("nobody")

    async def first(facts: woodward.AsyncStream[woodward.Fact], kind: str) -> list[str]:
        kinds: list[str] = []
        async for fact in facts:
            kinds.append(fact.kind)
            if fact.kind == kind:
                break
        return kinds

    asyncio.run(main())


def test_a_daemon_is_found_where_woodward_finds_it(site: Tree, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("WOODWARD_SOCKET", str(site.directory / "sock"))
    assert woodward.Client().is_up()
    monkeypatch.delenv("WOODWARD_SOCKET")
    # Two daemons in a directory that the settings name: a path says which one is meant.
    runtime = tmp_path / "run"
    runtime.mkdir()
    (runtime / "site.sock").symlink_to(site.directory / "sock")
    settings = tmp_path / "settings.toml"
    settings.write_text(f"runtime_directory = '{runtime}'\n")
    monkeypatch.setenv("WOODWARD_SETTINGS", str(settings))
    # Root's daemons are queried too, and a test must not reach those of this host.
    monkeypatch.setattr("woodward._places._SYSTEM", runtime)
    with Tree("id = 'other'\n[[child]]\nid = 'web'\ncommand = 'sleep 1000'\n") as other:
        (runtime / "other.sock").symlink_to(other.directory / "sock")
        client = woodward.Client()
        assert {row.path.split("/")[0] for row in client.status()} == {"site", "other"}
        assert client.restart("web").path == "other/web" and client.restart("camera").path == "site/camera"
        assert [fact.path for fact in client.events("web", n=1)] == ["other/web"]
        with pytest.raises(woodward.Error, match="several daemons"):
            client.events(follow=True)
    assert {row.path.split("/")[0] for row in client.status()} == {"site"}


@contextmanager
def fake_daemon(path: Path, says: bytes) -> Iterator[None]:
    """Sends the same response to every client."""
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()

        def serve() -> None:
            while True:
                try:
                    stream, _ = listener.accept()
                except OSError:
                    return
                with stream:
                    stream.recv(65536)
                    stream.sendall(says)

        Thread(target=serve, daemon=True).start()
        yield


def test_who_waits_for_a_fact_only_so_long_may_wait_again(site: Tree) -> None:
    async def main() -> None:
        client = woodward.AsyncClient(site.directory / "sock")
        async with await client.events("camera", follow=True, n=0) as facts:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(facts.__anext__(), 0.01)
            await client.restart("camera", wait=False)
            assert (await facts.__anext__()).kind == "restart"

    asyncio.run(main())


def test_a_user_without_a_home_has_the_usual_places(monkeypatch: pytest.MonkeyPatch) -> None:
    def nobody(uid: int) -> None:
        raise KeyError(uid)

    for name in ("HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR", "WOODWARD_SETTINGS", "WOODWARD_RUNTIME_DIRECTORY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("pwd.getpwuid", nobody)
    monkeypatch.setattr("os.geteuid", lambda: 12345)
    assert Path("/tmp/woodward-12345") in _places.searched()


def test_a_daemon_that_dies_while_it_applies_has_not_applied(tmp_path: Path) -> None:
    forecast = b'{"what": "forecast", "tree": "t", "paths": []}\n'
    with fake_daemon(tmp_path / "sock", b"HTTP/1.0 200 OK\r\n\r\n" + forecast):
        client = woodward.Client(tmp_path / "sock")
        assert [forecast.tree for forecast in client.apply(dry_run=True)] == ["t"]
        with pytest.raises(woodward.Error, match="closed too early"):
            client.apply()


def test_one_that_cannot_be_understood_keeps_nobody_from_the_others(
    site: Tree, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.delenv("WOODWARD_SOCKET", raising=False)
    monkeypatch.setenv("WOODWARD_RUNTIME_DIRECTORY", str(tmp_path))
    monkeypatch.setattr("woodward._places._SYSTEM", tmp_path)
    with fake_daemon(tmp_path / "a.sock", b""):
        with pytest.raises(woodward.Error, match="cannot read the response"):
            woodward.Client().status()
        (tmp_path / "site.sock").symlink_to(site.directory / "sock")
        assert woodward.Client().status()[0].path == "site"


def test_a_tree_that_cannot_run_says_why() -> None:
    with pytest.raises(woodward.Error, match="nothing was started"):
        Tree("id = 1")
    with pytest.raises(woodward.Error, match="WOODWARD_PROGRAM"):
        Tree("", program="/nobody")


def test_nothing_is_left_of_a_tree() -> None:
    child = "[[child]]\nid = 'a'\ncommand = ['sh', '-c', 'echo $WOODWARD_SOCKET; exec sleep 1000']\nready.log = 'sock'\n"
    with Tree("id = 't'\n" + child) as tree:
        assert [line.text for line in tree.logs()] == [str(tree.directory / "sock")]
        pid = tree.status("a")[0].pid
        assert pid is not None
        os.kill(pid, 0)
    assert not tree.directory.exists()
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


def test_a_service_by_hand_talks_to_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    assert not service.ready() and not service.alive() and not service.status("x")
    monkeypatch.setenv("NOTIFY_SOCKET", "/nobody")
    assert not service.stopping()


def test_the_package_is_typed(tmp_path: Path) -> None:
    assert (Path(woodward.__file__).parent / "py.typed").exists()
    # Without pytest it does all but the fixture.
    command = [sys.executable, "-S", "-c", "import woodward.testing, woodward.service"]
    site_packages = str(Path(woodward.__file__).parent.parent)
    subprocess.run(command, env={"PYTHONPATH": site_packages}, cwd=tmp_path, check=True)
