#!/usr/bin/env python3
"""Runs the first example of each client's README as it is printed. WOODWARD_PROGRAM names the woodward to use."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

from woodward.testing import Tree

CLIENTS = Path(__file__).resolve().parents[2] / "examples/clients"
TIMEOUT = 100 * float(os.environ.get("WOODWARD_TEST_SCALE", "1"))
SITE = 'id = "site"\n[[child]]\nid = "mount"\ncommand = "sleep 1000"\n'


def first_example(language: str) -> str:
    return (CLIENTS / language / "README.md").read_text().split(f"```{language}\n")[1].split("```")[0]


class Readmes(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)
        self.output = self.directory / "output"

    def start(self, command: list[str], socket: Path) -> subprocess.Popen[bytes]:
        with self.output.open("w") as output:
            example = subprocess.Popen(["env", f"WOODWARD_SOCKET={socket}", *command], stdout=output, stderr=output)
        self.addCleanup(example.wait)
        self.addCleanup(example.kill)
        return example

    def wait_until_following(self, site: Tree, example: subprocess.Popen[bytes], reason: str) -> None:
        deadline = time.monotonic() + TIMEOUT
        while reason not in self.output.read_text():
            self.assertTrue(example.poll() is None and time.monotonic() < deadline, self.output.read_text())
            if any("new firmware" in event.text for event in site.events()) and site.is_up():
                site.signal("mount", "SIGCONT", reason)
            time.sleep(0.2)

    def check(self, command: list[str], status_after_shutdown: int) -> None:
        self.assertEqual(self.start(command, self.directory / "missing").wait(TIMEOUT), 69)
        self.assertRegex(self.output.read_text(), "^cannot reach a daemon")

        with Tree(SITE, within=TIMEOUT) as site:
            socket = site.directory / "sock"
            example = self.start(command, socket)
            self.wait_until_following(site, example, "before the upgrade")

            daemon = site.daemons()[0].pid
            subprocess.run([os.environ["WOODWARD_PROGRAM"], "upgrade", "--socket", socket], check=True)
            self.assertNotEqual(site.daemons()[0].pid, daemon)
            self.wait_until_following(site, example, "after the upgrade")

            site.shutdown()
            self.assertEqual(example.wait(TIMEOUT), status_after_shutdown, self.output.read_text())

    def test_c(self) -> None:
        program = str(self.directory / "control")
        compiler = ["gcc", "-std=c99", "-Wall", "-Wextra", "-Werror", f"-I{CLIENTS}/c", "-o", program]
        subprocess.run([*compiler, CLIENTS / "c/woodward-client.c", "-xc", "-"], input=first_example("c"), text=True, check=True)
        self.check([program], 69)

    def test_python(self) -> None:
        self.check([sys.executable, "-c", first_example("python")], 0)


if __name__ == "__main__":
    unittest.main()
