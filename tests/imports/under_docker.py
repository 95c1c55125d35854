#!/usr/bin/python3 -B
"""Builds an image with the one line of examples/supervisord, and runs it under Docker with the settings that Kubernetes uses.

It needs root. It starts a Docker Engine of its own with tests/beds/docker/run, and loads the archive of `make image` into it.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RESTRICTED = ["--read-only", "--user=65534:0", "--group-add=5555", "--cap-drop=ALL", "--security-opt=no-new-privileges"]
# The files that the guide tells a restricted pod to put on an emptyDir.
HEAD = "[supervisord]\nlogfile=/dev/null\npidfile=/tmp/pid\n[unix_http_server]\nfile=/tmp/sock\nchmod=0766\n"
SUPERVISORD = ["supervisord", "-n", "-c", "/tmp/conf"]
SUPERVISORCTL = ["supervisorctl", "-c", "/tmp/conf"]
# The worker finishes its job only when the test allows it.
WORKER = """\
trap 'echo draining; until [ -e /tmp/finish ]; do sleep 0.1; done; echo finished; exit 0' TERM
echo "port $LISTEN_PORT, groups $(id -G)."
while :; do sleep 0.1; done
"""

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("woodward", type=os.path.abspath)
parser.add_argument("--timeout", type=float, default=60)
parser.add_argument("--bed", type=Path, help="the directory of the engine, once it runs")
arguments = parser.parse_args()


def attempt(*words: str) -> subprocess.CompletedProcess[str]:
    command = ["docker", *words]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False, timeout=5 * arguments.timeout)


def docker(*words: str) -> str:
    result = attempt(*words)
    assert result.returncode == 0, f"docker {words}: {result.returncode}\n{result.stdout}"
    return result.stdout


def program(name: str, command: str, *keys: str) -> str:
    return "\n".join([f"[program:{name}]", f"command={command}", "startsecs=0", "stdout_logfile=/dev/stdout", *keys, ""])


class Container:
    """A container whose /tmp is a directory of the test, like an emptyDir."""

    def __init__(self, configuration: str, options: list[str], command: list[str]) -> None:
        self.volume = Path(tempfile.mkdtemp(dir=arguments.bed))
        self.volume.chmod(0o1777)
        (self.volume / "conf").write_text(configuration)
        (self.volume / "worker").write_text(WORKER)
        self.shared = ["--network=none", f"--volume={self.volume}:/tmp"]
        self.name = self.volume.name
        docker("run", "--detach", f"--name={self.name}", "--env=LISTEN_PORT=8080", *self.shared, *options, "image", *command)

    def until(self, what: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + arguments.timeout
        while not condition():
            assert time.monotonic() < deadline, f"timed out waiting for {what}:\n{docker('logs', self.name)[-3000:]}"
            time.sleep(0.3)

    def expect(self, text: str, count: int = 1) -> None:
        self.until(text, lambda: docker("logs", self.name).count(text) >= count)

    def probe(self, *command: str) -> None:
        self.until(str(command), lambda: attempt("exec", self.name, *command).returncode == 0)

    def finish(self) -> None:
        (self.volume / "finish").touch()
        self.expect("finished")
        assert docker("wait", self.name) == "0\n"


def build() -> None:
    subprocess.run(["strip", "-o", arguments.bed / "woodward", arguments.woodward], check=True)
    archive = subprocess.check_output([ROOT / "units/package/image", arguments.bed / "woodward", arguments.bed], text=True).strip()
    (loaded,) = re.findall(r"Loaded image: (woodward:\S+)", docker("load", f"--input={archive}"))

    context = arguments.bed / "context"
    libraries = subprocess.run(["ldd", arguments.woodward], capture_output=True, text=True, check=False).stdout
    for file in ["/bin/busybox", *re.findall(r"(/\S+) \(", libraries)]:
        (context / f"base{file}").parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, context / f"base{file}")
    for name in {*subprocess.check_output(["/bin/busybox", "--list"], text=True).split()} - {"busybox"}:
        (context / "base/bin" / name).symlink_to("busybox")
    for name in ("etc", "run"):
        (context / "base" / name).mkdir()
    (context / "base/etc/passwd").write_text("root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n")

    (line,) = re.findall(r"(?m)^RUN --mount.*", (ROOT / "examples/supervisord/Containerfile").read_text())
    assert line in (ROOT / "docs/guides/supervisord.md").read_text()
    # Newer clients need a plugin for BuildKit. The classic builder has no mounts.
    has_buildkit = docker("version", "--format={{.Client.Version}}") < "23" or attempt("buildx", "version").returncode == 0
    os.environ["DOCKER_BUILDKIT"] = str(int(has_buildkit))
    if not has_buildkit:
        line = f"COPY --from={loaded} / /mnt/\nRUN /mnt/supervisord/install"
    # One check runs the installer again, from /opt.
    (context / "Dockerfile").write_text(f"FROM scratch\nCOPY base /\n{line}\nCOPY --from={loaded} / /opt/\n")
    docker("build", "--network=none", "--tag=image", str(context))


def the_line_provides_the_package_and_keeps_a_configuration() -> None:
    script = """
        cp /tmp/conf /etc/supervisor/conf.d/app.conf
        syslogd -O /tmp/syslog
        until [ -S /dev/log ]; do sleep 0.1; done
        /etc/init.d/supervisor start
        until grep -q 'supervisord: app port 8080' /tmp/syslog; do sleep 0.1; done
        /usr/local/bin/supervisorctl status
        touch /tmp/finish
        /etc/init.d/supervisor stop
        grep finished /var/log/supervisor/app-stdout*
        echo_supervisord_conf >/etc/supervisor/supervisord.conf
        /opt/supervisord/install
        echo_supervisord_conf | cmp - /etc/supervisor/supervisord.conf
        test -s /usr/share/doc/woodward/LICENSE-MIT
        echo passed
    """
    app = "[program:app]\ncommand=pidproxy /tmp/pid sh -c 'echo $$ >/tmp/pid; . /tmp/worker'\nstdout_syslog=true\nstopwaitsecs=600\n"
    Container(app, [], ["sh", "-ec", script]).expect("passed")


def a_restricted_pod_drains_after_its_pre_stop_hook() -> None:
    pod = Container(HEAD + program("worker", "sh /tmp/worker", "user=nobody", "stopwaitsecs=600"), RESTRICTED, SUPERVISORD)
    pod.expect("port 8080, groups 0 5555.")
    pod.probe("woodward", "is-up")
    pod.probe("woodward", "status")

    script = "supervisorctl -c /tmp/conf status && ! woodward exec --socket /tmp/sock worker -- true"
    sidecar = docker("run", "--rm", *pod.shared, "--user=1234", "image", "sh", "-c", script)
    assert "RUNNING" in sidecar and "access denied" in sidecar, sidecar

    docker("exec", pod.name, *SUPERVISORCTL, "shutdown")
    pod.expect("draining")
    for _ in range(2):
        docker("kill", "--signal=TERM", pod.name)
    pod.expect("waiting for worker to die")
    pod.finish()


def a_tree_starts_from_scratch_in_a_shared_pid_namespace() -> None:
    pause = Container("", ["--user=65535"], ["sh", "-c", "printf pause >/proc/self/comm; while :; do sleep 1; done"])
    tree = """id = "t"
        child = [
            { id = "prepare", kind = "oneshot", command = "echo prepared" },
            { id = "worker", command = "sh /tmp/worker", user = "nobody", restart = "temporary", shutdown = "10m" },
        ]
    """
    pod = Container(tree, [*RESTRICTED, f"--pid=container:{pause.name}"], ["woodward", "run", "/tmp/conf"])
    pod.expect("port 8080, groups 0 5555.")
    pod.probe("woodward", "is-up")
    docker("kill", pod.name)
    pause.probe("sh", "-c", "! ps | grep '[/]tmp/'")
    docker("start", pod.name)
    pod.expect("prepared", 2)
    pod.expect("port 8080", 2)
    docker("kill", "--signal=TERM", pod.name)
    pod.finish()


def programs_of_other_users_stop_without_cap_kill() -> None:
    programs = program("worker", "sh /tmp/worker", "user=nobody", "stopwaitsecs=600")
    programs += program("deaf", "sh -c 'trap \"\" TERM; echo ignoring; sleep 1000; :'", "user=nobody", "stopwaitsecs=1", "stopasgroup=true")
    pod = Container(HEAD + programs, ["--cap-drop=KILL"], SUPERVISORD)
    pod.expect("port 8080")
    pod.expect("ignoring")
    docker("kill", "--signal=TERM", pod.name)
    pod.finish()


def a_kill_for_the_memory_limit_is_explained() -> None:
    hungry = program("hungry", "sh -c 'echo 1000 >/proc/self/oom_score_adj; exec dd if=/dev/zero of=/dev/null bs=500M count=1'", "autorestart=false")
    Container(HEAD + hungry, ["--memory=100m", "--memory-swap=100m"], SUPERVISORD).expect("is limited to 100M")


def main() -> None:
    os.umask(0o022)
    if not arguments.bed:
        with tempfile.TemporaryDirectory(prefix="woodward-docker-") as bed:
            sys.exit(subprocess.call([ROOT / "tests/beds/docker/run", bed, *sys.argv, f"--bed={bed}"]))

    build()
    checks = [
        the_line_provides_the_package_and_keeps_a_configuration,
        a_restricted_pod_drains_after_its_pre_stop_hook,
        a_tree_starts_from_scratch_in_a_shared_pid_namespace,
        programs_of_other_users_stop_without_cap_kill,
        a_kill_for_the_memory_limit_is_explained,
    ]
    with ThreadPoolExecutor(3) as pool:
        failures = {check.__name__: pool.submit(check) for check in checks}
    for name, future in failures.items():
        print(f"{name}: {future.exception() or 'ok'}")
    sys.exit(any(future.exception() for future in failures.values()))


main()
