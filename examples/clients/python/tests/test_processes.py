"""Services with several processes, and hosts with several daemons."""

from __future__ import annotations

import fcntl
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import woodward
from woodward import _places, client, service
from woodward._program import find_program
from woodward.testing import TreeFactory

# Each line of input ends the block of one worker.
POOL = """
import multiprocessing, sys
from woodward import service

def expose(pipe):
    with service.busy(*sys.argv[2:]):
        pipe.send("busy")
        pipe.recv()

if __name__ == "__main__":
    context = multiprocessing.get_context(sys.argv[1])
    workers = []
    with service.busy(*sys.argv[2:]):
        for _ in range(3):
            ours, theirs = context.Pipe()
            worker = context.Process(target=expose, args=(theirs,), daemon=True)
            worker.start()
            ours.recv()
            workers.append((worker, ours))
    killed, _ = workers.pop()
    killed.kill()
    killed.join()
    for worker, pipe in workers:
        input()
        pipe.send("done")
        worker.join()
        print(flush=True)
"""


@pytest.mark.parametrize("method", ["fork", "spawn"])
@pytest.mark.parametrize("uses_file", [False, True])
def test_a_pool_is_busy_until_its_last_worker_is_done(tmp_path: Path, method: str, uses_file: bool) -> None:
    (tmp_path / "pool.py").write_text(POOL)
    command = ["env", "NOTIFY_SOCKET=notify", sys.executable, "pool.py", method, *(["busy"] if uses_file else [])]
    pipe = subprocess.PIPE

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as manager:
        manager.bind(str(tmp_path / "notify"))
        with subprocess.Popen(command, cwd=tmp_path, stdin=pipe, stdout=pipe, bufsize=0, start_new_session=True) as pool:
            assert pool.stdin is not None and pool.stdout is not None
            for is_busy, messages in ((True, [b"X_WOODWARD_BUSY=1"] * 4), (False, [b"X_WOODWARD_BUSY=0"])):
                pool.stdin.write(b"\n")
                assert pool.stdout.readline() == b"\n"
                if uses_file:
                    assert (tmp_path / "busy").exists() == is_busy
                else:
                    assert [manager.recv(100) for _ in messages] == messages
                with pytest.raises(BlockingIOError):
                    manager.recv(100)


def test_a_service_can_lock_its_own_busy_file(tmp_path: Path) -> None:
    file = tmp_path / "backup.lock"
    with service.busy(file), file.open() as own:
        fcntl.flock(own, fcntl.LOCK_EX | fcntl.LOCK_NB)
    with file.open("w") as own:
        fcntl.flock(own, fcntl.LOCK_EX)
        with service.busy(file):
            assert file.exists()
    assert list(tmp_path.iterdir()) == []

    with pytest.raises(FileNotFoundError), service.busy(tmp_path / "missing/busy"):
        pass


def test_a_tree_whose_woodward_has_died_is_not_up(monkeypatch: pytest.MonkeyPatch) -> None:
    def run(*args: str) -> int:
        return subprocess.run([find_program(), *args], cwd=directory, check=False).returncode

    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        monkeypatch.delenv("WOODWARD_SOCKET", raising=False)
        monkeypatch.setenv("WOODWARD_RUNTIME_DIRECTORY", str(directory / "run"))
        monkeypatch.setenv("WOODWARD_STATE_DIRECTORY", str(directory / "state"))
        monkeypatch.setattr(_places, "_SYSTEM", directory / "run")
        try:
            for tree in ("dome", "mount"):
                (directory / f"{tree}.toml").write_text(f'id = "{tree}"\n[[child]]\nid = "a"\ncommand = "sleep 1000"')
                assert run("run", "-d", f"{tree}.toml") == 0
            assert woodward.Client().is_up()

            os.kill(int((directory / "run/mount/keeper.pid").read_text()), signal.SIGKILL)
            deadline = time.monotonic() + 60
            while (directory / "run/mount.sock").exists():
                assert time.monotonic() < deadline, "the daemon outlives its keeper"
                time.sleep(0.05)
            assert (woodward.Client().is_up(), run("is-up")) == (False, 1)

            assert (run("sweep", "mount.toml"), run("forget", "mount")) == (0, 0)
            assert (woodward.Client().is_up(), run("is-up")) == (True, 0)
        finally:
            for tree in ("dome", "mount"):
                run("shutdown", tree)
                run("sweep", f"{tree}.toml")


def test_a_frozen_daemon_is_not_taken_to_be_up(woodward_tree: TreeFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    trees = [woodward_tree(f'id = "{name}"\n[[child]]\nid = "a"\ncommand = "sleep 1000"') for name in ("dome", "mount")]
    monkeypatch.delenv("WOODWARD_SOCKET", raising=False)
    monkeypatch.setattr(_places, "sockets", lambda: [str(tree.directory / "sock") for tree in trees])
    host = woodward.Client()
    assert host.is_up()

    frozen = trees[1].daemons()[0].pid
    # The keeper would replace a frozen daemon.
    keeper = int(Path(f"/proc/{frozen}/stat").read_text().rsplit(")", 1)[1].split()[1])
    os.kill(keeper, signal.SIGSTOP)
    os.kill(frozen, signal.SIGSTOP)
    try:
        # Both calls wait for the whole timeout, so that a slow daemon is not taken for the frozen one.
        with pytest.warns(RuntimeWarning, match="no response"), ThreadPoolExecutor() as pool:
            assert list(pool.map(host.is_up, ["dome", None])) == [True, False]

        monkeypatch.setattr(client, "_RESPONSE_TIMEOUT", 0.5)
        for call in (host.apply, host.rollback, host.shutdown):
            with pytest.raises(woodward.Error, match="no response"):
                call()
    finally:
        os.kill(frozen, signal.SIGCONT)
        os.kill(keeper, signal.SIGCONT)
