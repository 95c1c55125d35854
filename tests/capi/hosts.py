#!/usr/bin/env python3
"""Installs libwoodward, builds the programs in `programs` with CMake, and runs them.

    hosts.py DIRECTORY [UNITTEST ARGUMENTS]

DIRECTORY contains the files that `make library` builds.
"""

from __future__ import annotations

import json
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import unittest
from contextlib import suppress
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
TIMEOUT = 100 * float(os.environ.get("WOODWARD_TEST_SCALE", "1"))
STOPPED, SHUTDOWN, ESSENTIAL, GAVE_UP, LOST = range(1, 6)

WORK = tempfile.TemporaryDirectory(prefix="capi-")
PREFIX, BUILD = Path(WORK.name, "prefix"), Path(WORK.name, "build")
KEEPER = PREFIX / "lib64/woodward/woodward-keeper"

# The service goes through the sandbox stage, and saves what it and its keeper look like.
INSPECT = """
command = ["sh", "-c", "readlink /proc/$PPID/exe >keeper; grep NoNewPrivs /proc/self/status >sandbox; exit 7"]
no_new_privileges = true
essential = true
restart = "temporary"
"""
BRIEF = 'command = "true"\nessential = true\nrestart = "temporary"'

CTYPES = """
import ctypes, sys
ctypes.CDLL(sys.argv[2])
library = ctypes.CDLL(sys.argv[1])
library.woodward_host_read.restype = ctypes.c_void_p
host = ctypes.c_void_p(library.woodward_host_read(b"site.toml", None, 0))
assert library.woodward_host_start(host, None, 0) == 0
print("end", library.woodward_host_wait(host, ctypes.c_double(-1), None, 0), library.woodward_host_exit_status(host), "")
library.woodward_host_free(host)
"""

DRIVER = 'command = "sleep 1000"'
QUICK_STOP = 'shutdown = "100ms"'
CHECKED = 'health = { exec = "@cooled", every = "100ms", timeout = "1h", misses = 1 }'


def from_guide(language: str) -> str:
    return (HERE / "../../docs/guides/embedding-c.md").read_text().split(f"```{language}\n")[1].split("```")[0]


def with_tool(program: str) -> str:
    """Lets the task of the guide's program start a tool, and stop it before the mount parks."""
    start = 'pid_t tool = fork(); if (tool == 0) _exit(execlp("sleep", "sleep", "1000", nullptr));'
    stop = "kill(tool, SIGTERM); waitpid(tool, nullptr, 0);"
    for text, addition in (('std::clog << "tracking', start), ('std::clog << "parking', stop)):
        assert text in program
        program = program.replace(text, f"{addition} {text}")
    return f"#include <sys/wait.h>\n#include <unistd.h>\n{program}"


def build(built: str) -> None:
    BUILD.mkdir()
    (BUILD / "guide-with-tool.cpp").write_text(with_tool(from_guide("cpp")))
    (BUILD / "guide.cpp").write_text(from_guide("cpp"))
    environment = {**os.environ, "PREFIX": str(PREFIX), "LIBDIR": str(PREFIX / "lib64"), "DESTDIR": ""}
    subprocess.run([HERE / "../../src/capi/install", built], env=environment, check=True)
    # Debian's CMake does not search lib64 below a prefix, but it does search a directory that contains `cmake`.
    subprocess.run(["cmake", "-S", HERE / "programs", "-B", BUILD, f"-DCMAKE_PREFIX_PATH={PREFIX}/lib64/cmake"], check=True)
    subprocess.run(["cmake", "--build", BUILD], check=True)


class Hosts(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(tempfile.mkdtemp(dir=WORK.name))
        self.environment = {"PATH": "/usr/bin:/bin", "TMPDIR": str(self.directory)}
        self.output = self.errors = ""

    def tree(self, child: str, root: str = "", name: str = "camera") -> None:
        place = "" if "task" in child or "unit" in child else f'working_directory = "{self.directory}"'
        (self.directory / "site.toml").write_text(f'id = "site"\n{root}\n[[child]]\nid = "{name}"\n{place}\n{child}\n')

    def run_host(self, *command: str | Path, status: int = 0) -> None:
        (self.directory / "calls").write_text("")
        # The default size of a pthread's stack is this limit.
        limited = ["sh", "-c", 'ulimit -S -s 8192 && exec "$@"', "sh", *command]
        done = subprocess.run(
            limited, cwd=self.directory, env=self.environment, capture_output=True, text=True, timeout=TIMEOUT, check=False
        )
        self.output, self.errors = done.stdout, done.stderr
        self.assertEqual(done.returncode, status, self.output + self.errors)

    def start_host(self, mode: str, program: str = "shared") -> subprocess.Popen[str]:
        pipe = subprocess.PIPE
        command = ["timeout", "--foreground", "--kill-after=30", str(TIMEOUT), str(BUILD / program), mode]
        host = subprocess.Popen(
            command, cwd=self.directory, env=self.environment, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True
        )
        self.addCleanup(host.__exit__, None, None, None)
        self.addCleanup(host.terminate)
        return host

    def read_until(self, host: subprocess.Popen[str], *texts: str) -> None:
        assert host.stdout is not None
        self.output = ""
        while not all(text in self.output for text in texts):
            line = host.stdout.readline()
            self.assertTrue(line, f"expected {texts} in:\n{self.output}")
            self.output += line

    def kill_host(self, host: subprocess.Popen[str]) -> None:
        """Kills only the program, which is the child of `timeout`, and leaves its forked child."""
        os.kill(int(Path(f"/proc/{host.pid}/task/{host.pid}/children").read_text()), signal.SIGKILL)
        host.wait()

    def events(self, kind: str | None = None, label: str = "event ") -> list[dict[str, Any]]:
        events = [json.loads(line[len(label) :]) for line in self.output.splitlines() if line.startswith(label)]
        return [event for event in events if kind in (None, event["kind"])]

    def starts(self) -> list[dict[str, Any]]:
        return [event for event in self.events("started") if event["path"] == "site/camera"]

    def file(self, name: str) -> list[str]:
        return (self.directory / name).read_text().split()

    def assert_end(self, reason: int, status: int = -1, text: str = "") -> None:
        self.assertRegex(self.output, f"(?m)^end {reason} {status} .*{text}")

    def assert_event(self, text: str) -> None:
        self.assertTrue(any(text in event["text"] for event in self.events()), self.output)

    def hide_keeper(self) -> Path:
        hidden = KEEPER.rename(self.directory / "elsewhere")
        self.addCleanup(hidden.rename, KEEPER)
        return hidden

    def start_ending(
        self, mode: str, task: str = "", driver: str = DRIVER, root: str = "", program: str = "ending"
    ) -> subprocess.Popen[str]:
        """Starts `ending.cpp` in a new directory, so that several can wait for their timeouts at once."""
        self.setUp()
        (self.directory / "elsewhere").mkdir()
        children = f'[[child]]\nid = "driver"\n{driver}\n[[child]]\nid = "work"\nkind = "task"\nready.notify = true\n{task}'
        (self.directory / "site.toml").write_text(f'id = "site"\n{root}\n{children}\n')
        return self.start_host(mode, program)

    def assert_exit(self, host: subprocess.Popen[str], status: int, pattern: str) -> None:
        assert host.stdout is not None
        self.output = host.stdout.read()
        self.assertEqual(host.wait(), status, self.output)
        self.assertRegex(self.output, f"(?s){pattern}")
        self.assertNotRegex(self.output, "Sanitizer|panicked")

    def test_a_global_host_stops_its_tree_in_order(self) -> None:
        in_order = "parked\n.*site/driver: asked to stop"
        for program in ("ending", "released"):
            self.assert_exit(self.start_ending("global", program=program), 0, in_order)
            self.assert_exit(self.start_ending("global atexit", program=program), 0, f"at exit up.*{in_order}")
        self.assert_exit(self.start_ending("global listener-exits"), 4, "parked")
        self.assert_exit(self.start_ending("global task-exits", QUICK_STOP), 4, "site/driver: asked to stop")

    def test_other_threads_see_the_tree_running_while_its_host_is_freed(self) -> None:
        self.assert_exit(self.start_ending("global slow-park", 'shutdown = "1m"'), 0, "the driver is up\nparked")

    def test_a_failed_cleanup_is_reported(self) -> None:
        failure = "site/work did not stop cleanly: the shutter is jammed"
        self.assert_exit(self.start_ending("finish"), 0, f"parked.*tree ended.*finished {STOPPED}")
        self.assert_exit(self.start_ending("jammed finish"), 1, f"threw .*{failure}")
        self.assertNotIn("warning", self.output)
        self.assert_exit(self.start_ending("jammed", program="released"), 0, f"warning: {failure}")

    def test_a_hung_function_fails_finish_and_delays_free(self) -> None:
        functions = [
            ("hung-task", QUICK_STOP, "the task site/work"),
            ("hung-check", CHECKED, "the check @cooled"),
            ("hung-listener", "", "an event listener"),
        ]
        hosts = [
            (name, self.start_ending(f"{mode} finish", task), self.start_ending(mode, task, program="released"))
            for mode, task, name in functions
        ]
        for name, finishing, freeing in hosts:
            self.assert_exit(finishing, 1, f"threw .*{name} is still running")
            self.read_until(freeing, f"warning: waiting for {name} to return")
            assert freeing.stdin is not None
            freeing.stdin.close()
            self.assert_exit(freeing, 0, "returned")

    def test_only_the_programs_threads_receive_signals(self) -> None:
        def is_blocked(thread: Path, number: int) -> bool:
            return bool(int((thread / "status").read_text().split("SigBlk:")[1].split()[0], 16) >> (number - 1) & 1)

        host = self.start_ending("sigwait", driver=f'{DRIVER}\nready.exec = "@cooled"', program="released")
        self.read_until(host, "\npid ", "mask of task 1 0", "mask of check 1 0", "mask of listener 1 0")
        service = self.output.split("started, pid ")[1].split(",")[0]
        self.assertRegex(Path(f"/proc/{service}/status").read_text(), "SigBlk:\t0+\n")

        pid = int(self.output.split("\npid ")[1].split()[0])
        masks = {}
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                masks[(thread / "comm").read_text().strip()] = is_blocked(thread, signal.SIGUSR1)
        self.assertTrue(masks["woodward"] and masks["woodward-tasks"], masks)
        os.kill(pid, signal.SIGTERM)
        self.assert_exit(host, 0, "parked")

    def test_a_misspelled_check_fails_the_start(self) -> None:
        for key in ("ready.exec", "health.exec", "busy.exec"):
            host = self.start_ending("finish", driver=f'{DRIVER}\n{key} = "@colled"')
            self.assert_exit(host, 1, "^threw after 0 calls: .*site/driver.*@colled")

    def test_relative_paths_survive_a_chdir(self) -> None:
        serve = "import socket, time; s = socket.socket(socket.AF_UNIX); s.bind('d'); s.listen(); time.sleep(1000)"
        driver = f'command = ["python3", "-c", "{serve}"]\nbefore_start = "rm -f d"\nready.unix = "d"'
        self.assert_exit(self.start_ending("chdir finish", driver=driver), 0, "ready: unix d.*ready: unix d.*finished")
        self.assertFalse((self.directory / "sock").exists())
        self.assertEqual(list((self.directory / "elsewhere").iterdir()), [])

    def test_a_listener_gets_the_cause_of_a_failure(self) -> None:
        host = self.start_ending("warm until-end finish", CHECKED, root="intensity = 0")
        self.assert_exit(host, 1, "report: child_terminated, sick; [^\n]*the sensor is at 20 C.*site gave up")
        driver = 'command = ["sh", "-c", "echo no such device; exit 1"]\nready.notify = true'
        host = self.start_ending("until-end finish", driver=driver, root="intensity = 0")
        self.assert_exit(host, 1, "site/driver: report: [^\n]*last output: no such device")

    def test_events_since_a_time_include_an_earlier_run(self) -> None:
        def events(query: str) -> list[str]:
            with socket.socket(socket.AF_UNIX) as client, client.makefile("rb") as response:
                client.connect(str(self.directory / "sock"))
                client.sendall(f"GET /v1/events?path=site/driver{query} HTTP/1.0\r\n\r\n".encode())
                return [event["kind"] for event in json.loads(response.read().split(b"\r\n\r\n")[1])]

        self.assert_exit(self.start_ending("finish"), 0, "finished")
        host = self.start_host("sigwait", "ending")
        self.read_until(host, "\npid ")
        self.assertEqual([kind for kind in events("&since=0") if kind in ("started", "ended")], ["started", "ended", "started"])
        self.assertNotIn("ended", events(""))
        self.assertEqual(events("&since=0&n=5"), events("&since=0")[-5:])
        host.terminate()
        self.assert_exit(host, 0, "parked")

    def test_the_example_of_the_guide_handles_failures(self) -> None:
        hosts = []
        for create_encoder in ("touch", "true", "mkfifo"):
            self.setUp()
            subprocess.run([create_encoder, self.directory / "encoder"], check=True)
            (self.directory / "site.toml").write_text(from_guide("toml"))
            (self.directory / "mountd").write_text("#!/bin/sh\nexec sleep 1000\n")
            (self.directory / "mountd").chmod(0o755)
            self.environment["PATH"] += f":{self.directory}"
            hosts.append(self.start_host("", "guide"))
        working, crashing, hung = hosts

        self.read_until(working, "tracking")
        working.terminate()
        self.assert_exit(working, 0, "parking the mount.*site/driver: asked to stop")
        self.assert_exit(crashing, 1, "\nsite gave up: site/mount: [^\n]*cannot open the encoder")
        self.assert_exit(hung, 1, "\nsite gave up: .*the task site/mount is still running")
        self.assertEqual(self.output.count("site/mount: started"), self.output.count("tracking"), self.output)

    def test_the_example_of_the_guide_stops_its_tool_and_parks_under_the_guides_unit(self) -> None:
        (self.directory / "encoder").touch()
        (self.directory / "site.toml").write_text(from_guide("toml").replace('"2s"', '"1m"').replace('"3s"', '"1m"'))
        (self.directory / "mountd").write_text("#!/bin/sh\nexec sleep 1000\n")
        (self.directory / "mountd").chmod(0o755)
        (units := self.directory / "units").mkdir()
        more = "[Service]\nEnvironment=LD_LIBRARY_PATH=/opt/prefix/lib64 PATH=/srv/site:/usr/bin\nStandardError=file:/srv/site/log\n"
        (units / "control.service").write_text(from_guide("ini") + more)

        binds = [f"{BUILD}/guide-with-tool:/usr/local/bin/control", f"{PREFIX}:/opt/prefix", f"{self.directory}:/srv/site"]
        script = (
            "systemctl start control && until grep -qs tracking /srv/site/log; do systemctl is-active -q control || exit; sleep 0.1; done"
            " && systemctl stop control && systemctl show -P Result control"
        )
        bed = [str(HERE / "../beds/systemd/systemd-bed"), "run", "-n", f"woodward-capi-{os.getpid()}", "-u", str(units)]
        command = [*bed, *(word for bind in binds for word in ("-b", bind)), "--", "sh", "-c", script]
        done = subprocess.run(command, capture_output=True, text=True, timeout=2 * TIMEOUT, check=False)

        log = (self.directory / "log").read_text()
        self.assertEqual(done.stdout.split()[-1:], ["success"], done.stderr + log)
        self.assertRegex(log, "(?s)parking the mount.*site/driver: asked to stop")

    def test_no_code_of_the_host_runs_twice(self) -> None:
        hosts: list[tuple[list[str | Path], list[str]]] = [
            ([BUILD / "shared", "run"], ["library", "program"]),
            ([BUILD / "static", "run"], ["library", "program"]),
            ([BUILD / "loader", BUILD / "libplugin.so", "run"], ["library", "loader", "program"]),
            ([sys.executable, "-c", CTYPES, PREFIX / "lib64/libwoodward.so.0", BUILD / "libdevice.so"], ["library"]),
        ]
        self.tree(INSPECT)
        for command, calls in hosts:
            with self.subTest(command[0]):
                self.run_host(*command)
                self.assert_end(ESSENTIAL, 7)
                self.assertEqual(self.file("calls"), calls)
                self.assertEqual(self.file("keeper"), [str(KEEPER.resolve())])
                self.assertEqual(self.file("sandbox"), ["NoNewPrivs:", "1"])
                self.assertEqual(self.errors, "")

    def test_a_missing_keeper_is_reported_and_the_tree_still_runs(self) -> None:
        self.hide_keeper()
        self.tree(BRIEF)
        for program in ("shared", "static"):
            with self.subTest(program):
                self.run_host(BUILD / program, "run")
                self.assert_end(ESSENTIAL, 0)
                self.assertIn("warning: woodward-keeper was not found, so the keeper is a second copy", self.errors)
                self.assertEqual(len(self.events("keeper_fallback")), 1)
                self.assertEqual(self.file("calls").count("program"), 1)

    def test_a_keeper_thread_is_reported(self) -> None:
        self.hide_keeper()
        self.tree(BRIEF)
        # LD_PRELOAD splits this path at the space.
        (libraries := self.directory / "my libraries").mkdir()
        os.link(PREFIX / "lib64/libwoodward.so.0", libraries / "libwoodward.so.0")
        self.environment["LD_LIBRARY_PATH"] = str(libraries)
        self.run_host(BUILD / "shared", "run")
        self.assert_end(ESSENTIAL, 0)
        self.assertIn("services keep running if this program is killed", self.errors)
        self.assert_event("the keeper is a thread")
        self.assertEqual(self.file("calls"), ["library", "program"])

    def test_the_keeper_can_be_specified_or_shipped_with_the_program(self) -> None:
        hidden = self.hide_keeper()
        self.tree(INSPECT)
        self.run_host("env", f"WOODWARD_KEEPER={hidden}", BUILD / "static", "run")
        self.assertEqual(self.file("keeper"), [str(hidden.resolve())])
        os.link(BUILD / "static", self.directory / "static")
        os.link(hidden, self.directory / "woodward-keeper")
        self.run_host("./static", "run")
        self.assertEqual(self.file("keeper"), [str(self.directory.resolve() / "woodward-keeper")])

    def test_a_wrong_keeper_is_refused(self) -> None:
        self.tree(BRIEF)
        for keeper, why in (("/nowhere", "cannot execute /nowhere"), (shutil.which("true"), "is not woodward-keeper")):
            self.run_host("env", f"WOODWARD_KEEPER={keeper}", BUILD / "shared", "run", status=3)
            self.assertRegex(self.output, f"refused cannot start the keeper: .*{why}.*WOODWARD_KEEPER")

    def test_services_stop_when_a_host_that_has_forked_dies(self) -> None:
        self.tree('command = "sleep 1000"')
        host = self.start_host("fork")
        self.read_until(host, "child cannot use the host in a forked child", '"pid"')
        service = os.pidfd_open(self.starts()[0]["fields"]["pid"])
        self.addCleanup(os.close, service)
        self.kill_host(host)
        self.assertTrue(select.select([service], [], [], TIMEOUT)[0], "the service is still running")

    def test_the_next_program_takes_over_from_a_host_that_has_forked(self) -> None:
        self.tree('command = "sleep 1000"')
        first = self.start_host("outlive")
        self.read_until(first, "child ", '"pid"')
        keeper = int(self.file("state/keeper.pid")[0])
        self.kill_host(first)
        try:
            second = self.start_host("outlive")
            self.read_until(second, "child ", '"adopted"')
            self.assertEqual(self.starts(), [])
        finally:
            os.kill(keeper, signal.SIGKILL)
        self.read_until(second, f"end {LOST} -1 ")

    def test_a_task_has_the_default_stack_of_a_pthread(self) -> None:
        self.tree('kind = "task"\nessential = true\nrestart = "temporary"', name="work")
        self.run_host(BUILD / "shared", "stack")
        self.assert_end(ESSENTIAL, 0)

    def test_a_task_that_exits_its_thread_has_crashed(self) -> None:
        self.tree('kind = "task"', "intensity = 1", "work")
        for mode, cause in (("exit", "called pthread_exit"), ("cancel", "was cancelled")):
            self.run_host(BUILD / "shared", mode)
            self.assert_event(cause)
            self.assertEqual(len(self.events("restart")), 1)
            self.assert_end(GAVE_UP, text="site")

    def test_cpp_failures_keep_their_cause(self) -> None:
        variables = 'intensity = 0\n[vars]\ncheck = "@none"'
        self.tree('kind = "task"', variables, "work")
        for mode, cause in (("exit", "called pthread_exit"), ("nested", "cannot read the encoder: no answer on ttyS0")):
            self.run_host(BUILD / "control", mode)
            self.assert_event(cause)
            self.assertRegex(self.output, f"(?m)^threw .*{cause}")
            self.assertIn("shutter closed", self.errors)
        self.tree('kind = "task"\nhealth = { exec = "${check}", every = "100ms", misses = 1 }', variables, "work")
        self.run_host(BUILD / "control", "check")
        self.assert_event("the sensor is at 20 C")

    def test_a_task_can_stop_the_tree(self) -> None:
        self.tree('kind = "task"', '[vars]\ncheck = ""', "work")
        self.run_host(BUILD / "control", "stop")
        self.assertIn(f"end {STOPPED} tree_ended site: stopped on request", self.output)
        self.assertIn("an event listener failed: the log is full", self.errors)

    def test_the_end_of_a_tree_has_a_reason(self) -> None:
        self.tree('command = "true"\nrestart = "transient"\nsignificant = true', 'auto_shutdown = "any_significant"')
        self.run_host(BUILD / "shared", "run")
        self.assert_end(SHUTDOWN)
        self.tree('command = "false"', 'intensity = 0\nexhausted = "park"')
        self.run_host(BUILD / "shared", "run")
        self.assert_end(GAVE_UP)

    def test_variables_events_and_the_history(self) -> None:
        self.tree('command = ["sh", "-c", "exit ${code}"]\nessential = true\nrestart = "temporary"', '[vars]\ncode = "1"')
        for code in (5, 6):
            self.run_host(BUILD / "shared", "history", f"code={code}")
            self.assert_end(ESSENTIAL, code, f"exit {code}")
            numbers = [event["seq"] for event in self.events()]
            self.assertEqual(numbers, list(range(numbers[0], numbers[-1] + 1)))
            self.assertEqual((len(self.starts()), len(self.events("tree_ended"))), (1, 1))
        self.assertEqual([event["fields"]["exit_code"] for event in self.events("tree_ended", "past ")], [5, 6])
        self.run_host(BUILD / "shared", "run", "code", status=3)
        self.assertIn('cannot set the variable "code": expected NAME=VALUE', self.output)

    def test_what_only_the_program_can_run_is_refused(self) -> None:
        for child, root, what in (
            ('command = "true"', '[failover]\nnodes = ["a", "b"]', "failover"),
            ('container = { image = "localhost/none" }', "", "container"),
            ('unit = "none.service"', "", "unit"),
        ):
            self.tree(child, root)
            self.run_host(BUILD / "shared", "run", status=3)
            self.assertRegex(self.output, f"(?s)refused .*embed.*{what}|refused .*{what}.*embed")


if __name__ == "__main__":
    with WORK:
        build(sys.argv.pop(1))
        unittest.main()
