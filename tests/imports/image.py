#!/usr/bin/python3 -B
"""Builds examples/supervisord with Debian's supervisor and with woodward, runs its scripts in both images, and prints figures.

The images differ only in the line that provides the two commands. The base is made from Debian packages. It needs root.
"""

import argparse
import os
import re
import shutil
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BASE = ROOT / "target/supervisord-base.tar"
PACKAGES = "nginx-light,php-fpm,php-cli,curl,python3,python3-pkg-resources"
# These run inside the container, so that podman's own time is not measured.
STATUS_TIMES = 'for _ in $(seq 21); do from=$(date +%s%N); supervisorctl status >/dev/null; echo $(($(date +%s%N) - from)); done'
START_TIME = "until curl -fs http://127.0.0.1:8080/ >/dev/null; do sleep 0.005; done; echo $(($(date +%s%N) - from)) >/started"
MEMORY = "cat /proc/1/smaps_rollup $(grep -l '^woodward$' /proc/[0-9]*/comm | grep -v /1/ | sed s/comm/smaps_rollup/) | grep ^Pss:"


class Podman:
    def __init__(self, directory: Path, timeout: float) -> None:
        self.directory = directory
        self.timeout = timeout
        self.command = ["podman", "--runtime=runc", "--cgroup-manager=cgroupfs", "--log-level=fatal", "--events-backend=none"]
        self.command += [f"--root={directory}/images", f"--runroot={directory}/run", f"--tmpdir={directory}/tmp"]

    def attempt(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([*self.command, *arguments], capture_output=True, text=True, check=False)

    def __call__(self, *arguments: str) -> str:
        result = self.attempt(*arguments)
        assert result.returncode == 0, f"podman {arguments}: {result.returncode}\n{result.stdout}{result.stderr}"
        return result.stdout

    def until(self, name: str, *command: str) -> None:
        deadline = time.monotonic() + self.timeout
        while (result := self.attempt("exec", name, *command)).returncode != 0:
            assert time.monotonic() < deadline, f"{command}: {result.stdout}{result.stderr}\n{self.attempt('logs', name)}"
            time.sleep(0.2)

    def run(self, name: str, *command: str) -> None:
        limits = ["--ulimit=nofile=1024:1024", "--ulimit=nproc=1024:1024"]
        self("run", "--detach", "--replace", f"--name={name}", "--no-healthcheck", "--network=none", *limits, name, *command)

    def close(self) -> None:
        """Removes the containers, and the mount that podman leaves on the directory of its images."""
        self.attempt("rm", "--all", "--force", "--time=0")

        # After a container has exited, its monitor runs podman once more, which mounts the directory again.
        deadline = time.monotonic() + self.timeout
        while left := subprocess.run(["pgrep", "-af", f"{self.directory}/"], capture_output=True, check=False).stdout:
            assert time.monotonic() < deadline, f"podman is still running: {left!r}"
            time.sleep(0.2)
        subprocess.run(["umount", "-lq", self.directory / "images/overlay"], check=False)


def build(podman: Podman, context: Path, name: str) -> None:
    shutil.copytree(ROOT / "examples/supervisord/app", context / "app")
    last_stage = (ROOT / "examples/supervisord/Containerfile").read_text().partition("FROM base\n")[2]
    if name != "woodward":
        last_stage = re.sub(r"(?m)^RUN --mount.*", "COPY root/ /", last_stage)
    (context / "Containerfile").write_text("FROM localhost/base\n" + last_stage)
    podman("build", "--quiet", "--pull=never", "--isolation=chroot", "--ulimit=nofile=1024:1024", "--ulimit=nproc=1024:1024",
           "--format=docker", f"--tag={name}", str(context))


def use(podman: Podman, name: str) -> list[str]:
    """Runs the health check and the deploy script, and returns what they printed."""
    podman.run(name)
    podman.until(name, "/app/healthcheck")
    printed = sorted(podman("exec", name, "/app/deploy", "2", "3").splitlines())
    podman.until(name, "/app/healthcheck")
    assert podman("exec", name, "curl", "-fsS", "http://127.0.0.1:8080/?job=1") == "release 2\n"
    podman.until(name, "test", "-e", "/var/spool/jobs/1.done-by-2")
    printed += [" ".join(line.split()[:2]) for line in podman("exec", name, "supervisorctl", "status").splitlines()]
    printed.append(f"a broken release: {podman.attempt('exec', name, '/app/deploy', 'broken', '3').returncode}")
    podman.until(name, "sh", "-c", "[ $(supervisorctl status | grep -c FATAL) = 3 ]")
    printed.append(f"its health check: {podman.attempt('exec', name, '/app/healthcheck').returncode}")
    podman("stop", f"--time={int(podman.timeout)}", name)
    return [*printed, f"exit code: {podman('inspect', '--format={{.State.ExitCode}}', name).strip()}"]


def measure(podman: Podman, name: str) -> str:
    starts = []
    for _ in range(5):
        podman.run(name, "sh", "-c", f"from=$(date +%s%N); ({START_TIME}) & exec /app/entrypoint")
        podman.until(name, "test", "-s", "/started")
        starts.append(int(podman("exec", name, "cat", "/started")) / 1e6)
    podman.until(name, "/app/healthcheck")
    status = statistics.median(int(line) / 1e6 for line in podman("exec", name, "sh", "-c", STATUS_TIMES).split())
    memory = sum(int(line.split()[1]) for line in podman("exec", name, "sh", "-c", MEMORY).splitlines()) / 1024
    return f"{name}: first response after {statistics.median(starts):.0f} ms, {memory:.1f} MiB (PSS), status in {status:.1f} ms"


def unpack_supervisor(root: Path) -> None:
    root.mkdir(parents=True)
    subprocess.run(["apt-get", "download", "-qq", "-o", "APT::Sandbox::User=root", "supervisor"], cwd=root.parent, check=True)
    subprocess.run(["dpkg", "-x", next(root.parent.glob("*.deb")), root], check=True)
    # In the base, /lib is a link, and the package has only a systemd unit there.
    shutil.rmtree(root / "lib", ignore_errors=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("woodward", type=os.path.abspath)
    parser.add_argument("--timeout", type=float, default=60)
    arguments = parser.parse_args()

    if not BASE.exists():
        partial = BASE.with_suffix(".new.tar")
        subprocess.run(["mmdebstrap", "--quiet", "--variant=essential", f"--include={PACKAGES}", "bookworm", partial], check=True)
        partial.rename(BASE)
    with tempfile.TemporaryDirectory(prefix="woodward-image-") as temporary:
        directory = Path(temporary)
        podman = Podman(directory, arguments.timeout)
        try:
            podman("import", "--quiet", "--change=ENV PATH=/usr/sbin:/usr/bin", str(BASE), "localhost/base")
            unpack_supervisor(directory / "real/root")
            build(podman, directory / "real", "supervisord")
            archive = subprocess.check_output([ROOT / "units/package/image", arguments.woodward, directory], text=True).strip()
            podman("load", "--quiet", f"--input={archive}")
            build(podman, directory / "ours", "woodward")
            theirs, ours = use(podman, "supervisord"), use(podman, "woodward")
            assert theirs == ours and "a broken release: 7" in ours, f"supervisord: {theirs}\nwoodward: {ours}"
            print(measure(podman, "supervisord"), measure(podman, "woodward"), sep="\n")
        finally:
            podman.close()


main()
