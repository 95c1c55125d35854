"""Runs a tree for a test.

>>> from woodward.testing import Tree
>>> with Tree('''
... id = "site"
... [[child]]
... id = "mount"
... command = "mountd --simulate"
... ready = { notify = true }
... ''') as site:
...     site.restart("mount")

With pytest, the fixture `woodward_tree` starts such trees and stops them after the test. The program is the one that
`WOODWARD_PROGRAM` names, or else the one from the wheel, or else `woodward` from the search path.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType
from typing import Callable

from ._program import find_program
from .client import Client, FilePath
from .errors import NO_DAEMON, TRY_AGAIN, Error
from .model import Row, State


def _is_text(tree: str) -> bool:
    """Returns whether a string is the text of a tree file, as opposed to the path of one."""
    return "\n" in tree or ("=" in tree and not tree.endswith(".toml") and not os.path.isfile(tree))


class Tree(Client):
    """A daemon in a temporary directory, with all the methods of a client. The constructor waits until it is up.

    `tree` is the text of a tree file, or the path of one as a string or a path object. `variables` sets variables of the tree.
    The settings of this host do not apply.
    """

    def __init__(
        self,
        tree: FilePath,
        *,
        variables: Mapping[str, str] | None = None,
        environment: Mapping[str, str] | None = None,
        program: str | None = None,
        within: float = 60,
    ) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="woodward-"))
        """The temporary directory, which exists until the tree is closed."""
        self.within = within
        """The timeout of each wait, in seconds."""
        if isinstance(tree, str) and _is_text(tree):
            self.file = self.directory / "tree.toml"
            self.file.write_text(tree, encoding="utf-8")
        else:
            self.file = Path(tree).absolute()
        socket = self.directory / "sock"
        super().__init__(socket)
        self._program = program or find_program()
        self._state = ["--state", str(self.directory / "state")]
        self._variables = [word for name, value in (variables or {}).items() for word in ("--var", f"{name}={value}")]
        # Services that use a client connect to this daemon.
        own = {"WOODWARD_SETTINGS": "/dev/null", "WOODWARD_SOCKET": str(socket)}
        self._environment = {**os.environ, **own, **(environment or {})}
        # Services and hooks can run `woodward` even if it is in a virtual environment that is not activated.
        if directory := os.path.dirname(self._program):
            searched = self._environment.get("PATH", os.defpath)
            self._environment["PATH"] = searched + os.pathsep + os.path.abspath(directory)
        # The daemon must not report its readiness to the service manager that runs the test.
        self._environment.pop("NOTIFY_SOCKET", None)
        with open(self.directory / "output", "wb") as output:
            command = [self._program, "run", str(self.file), "--socket", str(socket), *self._state, *self._variables]
            try:
                self._daemon = subprocess.Popen(
                    command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=self._environment
                )
            except OSError as error:
                shutil.rmtree(self.directory)
                hint = "install woodward, or set WOODWARD_PROGRAM to its path"
                raise Error(f"cannot run {self._program}: {error.strerror}", hint, NO_DAEMON) from None
        try:
            self.wait_until_up()
        except BaseException:
            self.close()
            raise

    def output(self) -> str:
        """Returns the output of the daemon and its services."""
        return (self.directory / "output").read_text(encoding="utf-8", errors="replace")

    def wait_until_up(self, path: str | None = None) -> None:
        """Waits until everything is up or done."""
        end = time.monotonic() + self.within
        while True:
            try:
                if self.is_up(path):
                    return
            except Error as error:
                self._bear(error)
            if time.monotonic() > end:
                raise self._late(f"{path or 'everything'} to be up")
            time.sleep(0.02)

    def wait(self, path: str, state: State = "up", *, restarts: int = 0) -> Row:
        """Waits until the child is in this state and has been restarted at least this many times."""
        end = time.monotonic() + self.within
        while True:
            try:
                row = self.status(path)[0]
                if row.state == state and row.restarts >= restarts:
                    return row
            except Error as error:
                self._bear(error)
            if time.monotonic() > end:
                raise self._late(f"{path} to be {state}")
            time.sleep(0.02)

    def _bear(self, error: Error) -> None:
        """Raises the error, unless the daemon is still starting or is being replaced."""
        if error.code not in (NO_DAEMON, TRY_AGAIN):
            raise error
        code = self._daemon.poll()
        if code is not None:
            raise Error(f"woodward exited with status {code}", None, abs(code), (), self.output().splitlines()[-20:])

    def _late(self, what: str) -> Error:
        lines: list[str] = []
        try:
            lines = [f"{row.path}: {row.state}, {row.reason or row.waits_for or ''}" for row in self.status()]
        except Error:
            pass
        return Error(
            f"timed out after {self.within:g}s waiting for {what}",
            None,
            TRY_AGAIN,
            (),
            lines + self.output().splitlines()[-20:],
        )

    def close(self) -> None:
        """Stops everything in order and removes the directory."""
        if self._daemon.poll() is None:
            self._daemon.terminate()
        try:
            self._daemon.wait(self.within)
        except subprocess.TimeoutExpired:
            self._daemon.kill()
            self._daemon.wait()
            # Services keep running if woodward is killed.
            command = [self._program, "sweep", str(self.file), *self._state, *self._variables]
            subprocess.run(command, stdin=subprocess.DEVNULL, env=self._environment, check=False)
        shutil.rmtree(self.directory, ignore_errors=True)

    def __enter__(self) -> Tree:  # noqa: PYI034
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


TreeFactory = Callable[..., Tree]
"""The type of the pytest fixture `woodward_tree`."""
