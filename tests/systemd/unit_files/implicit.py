"""Compares the process environment under systemd or cron with that under the imported tree.

Usage, inside a test systemd: implicit.py system|user|cron

`process-probe` must be in the same directory. So must Debian's `cron` and its PAM file `cron.pam`.
"""

import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path

HERE = Path(__file__).parent
OUT = Path("/run/probes")
TREE = "/run/imported.toml"
TIMEOUT = 60 * float(os.environ.get("WOODWARD_TEST_SCALE", "1"))
# The differences that the manual lists, as prefixes of the probe's lines.
ONLY_UNDER_SYSTEMD = ("env.INVOCATION_ID=", "env.JOURNAL_STREAM=", "env.SYSTEMD_EXEC_PID=", "env.MEMORY_PRESSURE_", "SigIgn=")
Probes = dict[str, set[str]]

SHELL_FILE = 'export IGNORED=1\nif [ a = b ]; then\n  INSIDE=2\nfi\n. /other\n[ -f x ] && ALSO=1\nOPTIONS="-a -b"\n'
QUOTED_FILE = 'PLAIN=1\nCOMMENT="a" # c\nSLASH=a\\b\nPARTS="a" \'b\' c"d" \nESCAPE="a\\nb"\nJOINED=a\\\nb\nPATH=/opt/file\n'
SERVICES = {
    "plain": "",
    "user": "User=sync\nRuntimeDirectory=probe\nUnsetEnvironment=SITE",
    "path": "Environment=PATH=/opt/none SITE=own",
    "shell": "Environment=INSIDE=1 KEPT=1 SITE=own\nEnvironmentFile=/etc/default/shell",
    "quoted": "Environment=PATH=/opt/unit\nEnvironmentFile=-/etc/default/shell\nEnvironmentFile=/etc/default/quoted",
    "post": f"ExecStart=\nExecStart=true\nExecStartPost=sh -c 'exec process-probe {OUT}/post'",
    # The probe runs only after the start script has exited.
    "daemon": f"RemainAfterExit=yes\nExecStart=\nExecStart=sh -c '(sleep 2; exec process-probe {OUT}/daemon) &'",
}
PAM_FILES = [
    'SITE=north\nBOTH=file\nexport QUOTED="a b"\nLANG=C\nPATH=/opt/none\nSHELL=/bin/false\n',
    'HASH=a#b\nCOMMENT=x # c\nINNER="a"b"\nHOME=/srv\nLOGNAME=other\nJOINED=a\\\nb\nLITERAL=$HOME\nnot an assignment\n',
]


def run(*command: str) -> None:
    subprocess.run(command, check=True, timeout=TIMEOUT)


def write(name: str, text: str) -> None:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)


def wait(condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)


def without_aliases(line: str) -> str:
    """With a merged /usr, the last two directories of systemd's PATH are links to earlier ones. Newer releases omit them."""
    is_redundant = line.startswith("env.PATH=") and line.endswith(":/usr/sbin:/usr/bin:/sbin:/bin") and Path("/bin").is_symlink()
    return line.removesuffix(":/sbin:/bin") if is_redundant else line


def collect(names: Iterable[str]) -> Probes:
    probes = {}
    for name in names:
        wait((OUT / name).exists, f"the probe {name}")
        probes[name] = set(map(without_aliases, (OUT / name).read_text().splitlines()))
        (OUT / name).unlink()
    return probes


def compare_with_tree(expected: Probes, ignored: tuple[str, ...]) -> None:
    # The services must not depend on how woodward itself was started.
    own = ["-pUMask=0077", "-pWorkingDirectory=/var", "-pLimitCORE=0:infinity", "-ESTRAY=1", "-ESITE=stray"]
    run("systemd-run", "--collect", "--unit=tree", *own, "woodward", "run", TREE)
    found = collect(expected)
    run("systemctl", "stop", "tree")

    differences = [
        f"{name}: only {'in the tree' if line in found[name] else 'before the import'}: {line}"
        for name in expected
        for line in sorted(expected[name] ^ found[name])
        if not line.startswith((*ignored, "env.WOODWARD_"))
    ]
    assert not differences, "\n".join([*differences, Path(TREE).read_text()])


def unit(name: str, lines: str) -> str:
    return f"[Service]\nType=oneshot\nExecStart=process-probe {OUT}/{name}\n{lines}\n"


def system() -> None:
    variables = '"SITE=far north" SHARE=5%% CACHE=%V/a TOOLS=%h/tools SOCKET=%t/a'
    write("/etc/systemd/system.conf.d/site.conf", f"[Manager]\nDefaultEnvironment={variables}\nDefaultLimitCORE=1M\n")
    write("/etc/default/shell", SHELL_FILE)
    write("/etc/default/quoted", QUOTED_FILE)
    for name, lines in SERVICES.items():
        write(f"/etc/systemd/system/probe-{name}.service", unit(name, lines))
    units = [f"probe-{name}.service" for name in SERVICES]

    run("systemctl", "daemon-reload")
    run("systemctl", "start", *units)
    run("woodward", "units", "import", *units, "-o", TREE)
    compare_with_tree(collect(SERVICES), ONLY_UNDER_SYSTEMD)


def user() -> None:
    os.environ.update(HOME="/root", XDG_RUNTIME_DIR="/run/user/0")
    # The import only reports environment.d, whose contents depend on the installed packages.
    shutil.rmtree("/usr/lib/systemd/user-environment-generators")
    write("/etc/systemd/user/probe.service", unit("own", "RuntimeDirectory=probe\nCacheDirectory=probe\nStateDirectory=probe\nLogsDirectory=probe"))

    run("systemctl", "start", "user@0.service")
    run("systemctl", "--user", "start", "probe.service")
    run("woodward", "units", "import", "--user-scope", "probe.service", "-o", TREE)
    compare_with_tree(collect(["own"]), (*ONLY_UNDER_SYSTEMD, "env.MANAGERPID=", "env.DBUS_SESSION_BUS_ADDRESS=", "limit."))


def cron() -> None:
    shutil.copy(HERE / "cron.pam", "/etc/pam.d/cron")
    shutil.rmtree("/etc/cron.d", ignore_errors=True)
    shutil.rmtree("/var/spool/cron", ignore_errors=True)
    Path("/var/spool/cron/crontabs").mkdir(parents=True)
    write("/etc/default/locale", "LANG=C.UTF-8\n")
    users = ["root", "daemon"]
    jobs = [f"@reboot {name} (sleep 1; exec /usr/bin/process-probe {OUT}/{name}) &\n" for name in users]
    write("/etc/crontab", "BOTH=crontab\nLOGNAME=ignored\n" + "HOME=/srv\n".join(jobs))

    for text in PAM_FILES:
        write("/etc/environment", text)
        Path("/run/crond.reboot").unlink(missing_ok=True)
        run("systemd-run", "--collect", "--unit=real-cron", "-pIgnoreSIGPIPE=no", str(HERE / "cron"), "-f")
        expected = collect(users)
        run("systemctl", "stop", "real-cron")

        command = ["woodward", "import", "crontab", "/etc/crontab", "--force", "-o", TREE]
        report = subprocess.check_output(command, stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT)
        reported = ["Umask="] if "pam_umask" in report else []
        # cron may pass on the C library's two internal signals as ignored, depending on what has started the test.
        expected = {name: {re.sub("SigIgn=0000000[01]8", "SigIgn=000000000", line) for line in lines} for name, lines in expected.items()}
        compare_with_tree(expected, ("env.USER=", "limit.", *reported))


if __name__ == "__main__":
    assert os.uname().nodename.startswith("bed-"), "this script changes system files, so it runs only in systemd-bed"
    shutil.copy(HERE / "process-probe", "/usr/bin")
    OUT.mkdir()
    OUT.chmod(0o777)
    {"system": system, "user": user, "cron": cron}[sys.argv[1]]()
