"""Compares `woodward import compose` with Docker Compose. It works in the current directory.

config          Generates projects with an override file, `extends`, `include` and `.env`. Every setting that
                `docker compose config` prints must be in the tree with the same value, or be named in the report.
files FILE...   Does the same for existing files, and prints a row for each. Nothing is pulled or run. It needs --compose.
prepare         Generates a project that can run, and imports it as tree.toml.
compare         Compares the containers of that running tree with `docker inspect` of those that Compose starts.

The generated projects have fixed seeds, and Compose's results for them are in compose-recordings. With --compose, the real
tool runs too and must produce the recorded results. WOODWARD_UPDATE=1 then rewrites the recordings instead.
"""

import argparse
import csv
import hashlib
import json
import os
import random
import re
import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import tomllib

Table = dict[str, Any]

RECORDINGS = Path(__file__).absolute().with_name("compose-recordings")
CONFIG_SEEDS = range(1, 21)
CONTAINER_SEED = 1

TEXT_FLAGS = {
    "user": "--user", "hostname": "--hostname", "domainname": "--domainname", "working_dir": "--workdir", "platform": "--platform",
    "runtime": "--runtime", "userns_mode": "--userns", "cgroup": "--cgroupns", "cpuset": "--cpuset-cpus", "pid": "--pid", "ipc": "--ipc",
    "mac_address": "--mac-address", "pull_policy": "--pull",
}  # fmt: skip
NUMBER_FLAGS = {
    "mem_limit": "--memory", "mem_reservation": "--memory-reservation", "memswap_limit": "--memory-swap", "shm_size": "--shm-size",
    "cpus": "--cpus", "cpu_shares": "--cpu-shares", "pids_limit": "--pids-limit", "oom_score_adj": "--oom-score-adj",
}  # fmt: skip
LIST_FLAGS = {
    "cap_add": "--cap-add", "cap_drop": "--cap-drop", "dns": "--dns", "dns_search": "--dns-search", "expose": "--expose",
    "group_add": "--group-add", "tmpfs": "--tmpfs", "security_opt": "--security-opt",
}  # fmt: skip
SWITCHES = {"init": "--init", "privileged": "--privileged", "read_only": "--read-only", "tty": "--tty"}
# The default of tests/beds/docker/run.
ENGINE_NOFILE = 1024
RESTART = {"no": "temporary", "always": "permanent", "unless-stopped": "permanent", "on-failure": "transient"}


def run(*command: str, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
    """Runs a command without the variables that a Compose file might refer to."""
    environment = {name: value for name, value in os.environ.items() if name in ("PATH", "HOME") or name.startswith("DOCKER_")}
    return subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True, check=False, timeout=300)


def output(*command: str, cwd: Path | None = None) -> str:
    done = run(*command, cwd=cwd)
    if done.returncode:
        sys.exit(f"{command}: {done.stderr}")
    return done.stdout


def number(text: object) -> float:
    match = re.fullmatch(r"(-?[\d.]+) ?([kmg]?)i?b?", str(text).lower())
    assert match, text
    return float(match[1]) * int(1024 ** " kmg".index(match[2] or " "))


def seconds(text: str) -> float:
    units = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
    return sum(float(count) * units[unit] for count, unit in re.findall(r"([\d.]+)(ms|[smhd])", text))


def unescape(value: Any, escaped: str, plain: str) -> Any:
    return json.loads(json.dumps(value).replace(escaped, plain))


def ports(mapping: str) -> list[tuple[str, str, int, str]]:
    """Expands a published port to (address, published, target, protocol), as Compose does."""
    mapping, _, protocol = mapping.partition("/")
    address, published, target = ["", "", *mapping.rsplit(":", 2)][-3:]
    first, _, last = target.partition("-")
    targets = range(int(first), int(last or first) + 1)
    outside = [str(int(published.split("-")[0]) + at) if last and published else published for at in range(len(targets))]
    return [(address.strip("[]"), one, port, protocol.lower() or "tcp") for one, port in zip(outside, targets, strict=True)]


class Comparison:
    """Compares one child of a tree with a service of `docker compose config`."""

    def __init__(self, project: Table, name: str, child: Table, report: str) -> None:
        self.project, self.name, self.child, self.report = project, name, child, report
        self.service: Table = dict(project["services"][name])
        self.container: Table = child["container"]
        self.differences: list[str] = []
        self.options: dict[str, list[str]] = {}
        words = iter(self.container.get("options", []))
        for word in words:
            flag, equals, value = word.partition("=")
            self.options.setdefault(flag, []).append(value if equals or flag == "--no-healthcheck" else next(words))

    def take(self, key: str, default: Any = None) -> Any:
        return self.service.pop(key, None) or default

    def flag(self, flag: str) -> list[str]:
        return self.options.pop(flag, [])

    def same(self, what: str, theirs: object, ours: object) -> None:
        if theirs != ours:
            self.differences.append(f"{self.name}.{what}: Compose has {theirs!r}, the tree has {ours!r}")

    def is_reported(self, path: str) -> bool:
        # A note lists all the keys that it concerns, with commas between them.
        return f"services.{self.name}.{path}" in self.report.replace(", services.", ": services.")

    def compare(self) -> list[str]:
        self.compare_process()
        self.compare_options()
        self.compare_networks()
        self.compare_mounts()
        self.compare_supervision()
        self.same("keys", [key for key, value in self.service.items() if value and not key.startswith("x-") and not self.is_reported(key)], [])
        self.same("options", {}, self.options)
        return self.differences

    def compare_process(self) -> None:
        prefix = f"{self.project['name']}-{self.name}"
        self.same("image", self.take("image", prefix), self.container["image"])
        self.same("container_name", self.take("container_name", f"{prefix}-1"), self.container["name"])
        entrypoint = self.service.pop("entrypoint", None)
        program = [] if entrypoint is None else entrypoint[:1] or [""]
        self.same("entrypoint", program, self.flag("--entrypoint"))
        self.same("command", (entrypoint or [])[1:] + self.take("command", []), self.child.get("command", []))
        ours = {}
        for file in map(Path, self.child.get("environment_file", [])):
            for name, value in re.findall(r"(?m)^(?:export )?([\w.-]+) *= *(.*?) *$", file.read_text() if file.exists() else ""):
                ours[name] = value[1:-1] if value[:1] in "'\"" else value
        ours.update(self.child.get("environment", {}))
        ours.update(dict.fromkeys(self.child.get("pass_environment", [])))
        self.same("environment", self.take("environment", {}), ours)
        self.same("stdin_open", self.take("stdin_open", False), self.child.get("stdin") == "open")

    def compare_options(self) -> None:
        resources = self.service.get("deploy", {}).get("resources", {})
        for part, key, own in [("limits", "cpus", "cpus"), ("limits", "memory", "mem_limit"), ("limits", "pids", "pids_limit"),
                               ("reservations", "memory", "mem_reservation")]:  # fmt: skip
            if key in resources.get(part, {}):
                self.service[own] = resources[part].pop(key)
        for key, flag in TEXT_FLAGS.items():
            self.same(key, self.take(key, ""), "".join(self.flag(flag)))
        for key, flag in NUMBER_FLAGS.items():
            self.same(key, round(number(self.take(key, 0)), 3), round(number(["0", *self.flag(flag)][-1]), 3))
        for key, flag in LIST_FLAGS.items():
            ours = self.flag(flag)
            self.same(key, *({str(item).replace("seccomp:", "seccomp=") for item in items} for items in (self.take(key, []), ours)))
        for key, flag in SWITCHES.items():
            self.same(key, self.take(key, False), self.flag(flag) == ["true"])
        for key, flag in [("labels", "--label"), ("sysctls", "--sysctl")]:
            self.same(key, sorted(f"{name}={value}" for name, value in self.take(key, {}).items()), sorted(self.flag(flag)))
        self.same("extra_hosts", {host.replace("=", ":") for host in self.take("extra_hosts", [])}, set(self.flag("--add-host")))
        limits = {name: f"{limit.get('soft', 0)}:{limit.get('hard', 0)}" if isinstance(limit, dict) else f"{limit}:{limit}"
                  for name, limit in self.take("ulimits", {}).items()}  # fmt: skip
        both = {limit if ":" in limit else f"{limit}:{limit.partition('=')[2]}" for limit in self.flag("--ulimit")}
        self.same("ulimits", {f"{name}={limit}" for name, limit in limits.items()}, both)
        devices = [[*device.split(":"), device][:2] for device in self.flag("--device")]
        self.same("devices", [[device["source"], device["target"]] for device in self.take("devices", [])], devices)

    def compare_networks(self) -> None:
        theirs = [(port.get("host_ip", ""), port.get("published", ""), port["target"], port["protocol"]) for port in self.take("ports", [])]
        if not self.is_reported("ports:"):
            # Compose can list a port twice, but publishing it twice would fail.
            self.same("ports", sorted(set(theirs)), sorted(port for mapping in self.container.get("ports", []) for port in ports(mapping)))
        if mode := self.take("network_mode"):
            if other := self.project["services"].get(mode.partition("service:")[2]):
                mode = "container:" + other.get("container_name", f"{self.project['name']}-{mode[8:]}-1")
            return self.same("network_mode", mode, self.container["network"])
        first = [f"alias={alias}" for alias in self.flag("--network-alias")] + [f"ip={address}" for address in self.flag("--ip")]
        ours = {self.container["network"]: set(first)}
        ours.update({fields[0][5:]: set(fields[1:]) for fields in (network.split(",") for network in self.flag("--network"))})
        links = [link.partition(":") for service in self.project["services"].values() for link in service.get("links", [])]
        names = [self.name, *(alias for name, _, alias in links if name == self.name and alias)]
        self.take("links")
        networks = {}
        for name, given in self.take("networks", {}).items():
            fields = {f"alias={alias}" for alias in names + (given or {}).get("aliases", [])}
            networks[self.project["networks"][name]["name"]] = fields | {f"ip={address}" for address in [(given or {}).get("ipv4_address")] if address}
        return self.same("networks", networks, ours)

    def compare_mounts(self) -> None:
        theirs = set()
        for volume in self.take("volumes", []):
            source = volume.get("source", "")
            source = self.project["volumes"][source]["name"] if volume["type"] == "volume" and source else source
            theirs.add((source.rstrip("/"), volume["target"].rstrip("/"), volume.get("read_only", False)))
        for section, directory in [("secrets", "/run/secrets"), ("configs", "/")]:
            for entry in self.take(section, []):
                if file := self.project[section][entry["source"]].get("file"):
                    theirs.add((file, str(Path(directory, entry.get("target", entry["source"]))), True))
                else:
                    self.same(section, True, self.is_reported(section))
        mounts = [[*mount.split(":"), ""] for mount in self.container.get("mounts", []) + [f":{path}" for path in self.flag("--volume")]]
        ours = {(mount[0].rstrip("/"), mount[1].rstrip("/"), "ro" in mount[2].split(",")) for mount in mounts}
        for row in csv.reader(self.flag("--mount")):
            fields = dict(field.partition("=")[::2] for field in row)
            ours.add((fields.get("source", "").rstrip("/"), fields["target"].rstrip("/"), "readonly" in fields))
        self.same("volumes", theirs, ours)

    def compare_supervision(self) -> None:
        child, deploy = self.child, self.take("deploy", {})
        policy = deploy.pop("restart_policy", {}).get("condition", self.take("restart", "no")).replace("any", "always")
        if child.get("kind") != "oneshot":
            self.same("restart", RESTART[policy.split(":")[0]], child.get("restart", "permanent"))
        rest = [key for key, value in deploy.items() if re.search(r": [^{]", json.dumps({key: value})) and key != "replicas"]
        self.same("deploy", [key for key in rest if not self.is_reported(f"deploy.{key}")], [])
        self.same("depends_on", set(self.take("depends_on", {})), set(child.get("after", [])) - {"networks", "volumes"})
        self.same("stop_grace_period", seconds(self.take("stop_grace_period", "10s")), seconds(child.get("shutdown", "10s")))
        self.same("stop_signal", self.take("stop_signal"), child.get("stop", {}).get("signal"))
        self.same("autostart", True, child.get("autostart", True))
        self.take("profiles")
        check, health = self.take("healthcheck", {}), child.get("health")
        self.same("healthcheck.disable", check.get("disable", False) or check.get("test") == ["NONE"], bool(self.flag("--no-healthcheck")))
        if not health:
            return self.same("healthcheck", False, bool(check) and not self.is_reported("healthcheck:"))
        self.same("healthcheck.action", "report", health.get("action"))
        kind, *words = check["test"]
        self.same("healthcheck.test", ["/bin/sh", "-c"] * (kind == "CMD-SHELL") + words, health["exec"])
        for key, own, default in [("interval", "every", "30s"), ("timeout", "timeout", "30s"), ("start_period", "start_after", "0s")]:
            self.same(f"healthcheck.{key}", seconds(check.get(key, default)), seconds(health.get(own, "0s")))
        return self.same("healthcheck.retries", check.get("retries") or 3, health["misses"])


def compare_file(file: Path, config: Table) -> tuple[str, list[str]]:
    """Returns the outcome of importing a file, and the differences from `docker compose config` that the report does not name."""
    ours = run(arguments.woodward, "import", "compose", str(file), "--engine", "docker")
    if ours.returncode > 1:
        return "refused", [ours.stdout + ours.stderr]
    # Keys that Compose ignores too are only comments in the tree.
    report = ours.stderr + "\n".join(line for line in ours.stdout.splitlines() if line.lstrip().startswith("# note: "))
    project, tree = unescape(config, "$$", "$"), unescape(tomllib.loads(ours.stdout), "$${", "${")
    children = {child["id"]: child for child in tree["child"]}
    differences = []
    for name in project["services"]:
        child = children.get(name) or children[f"{name}-1"]
        differences += Comparison(project, name, child, report).compare()
    for section in ("networks", "volumes"):
        commands = [shlex.split(line) for line in children.get(section, {}).get("command", ["", "", ""])[2].splitlines()]
        for name, given in project.get(section, {}).items():
            words = [word for command in commands if command[-1] == given["name"] for word in command]
            wanted = [f"{key}={value}" for key, value in (given.get("driver_opts", {}) | given.get("labels", {})).items()]
            wanted += [value for pool in given.get("ipam", {}).get("config", []) for value in pool.values()]
            wanted += [given.get("driver"), given.get("internal") and "--internal", given.get("enable_ipv6") and "--ipv6"]
            if not given.get("external") and f"{section}.{name}" not in ours.stderr:
                differences += [f"{section}.{name}: {word} is missing" for word in wanted if word and word not in words]
    left = re.findall(r"(?m)^left: \S+ (\S+): ", ours.stderr)
    others = [path for path in left if not path.endswith(".build")]
    return ("left " + " ".join(others) if others else "build" if left else "complete"), differences


SCALARS = ["yes", "NO", "off", "Y", "010", "1.50", "0x1F", "1e3", "123e4567", "True", "1_000", "08", "1000000.0", "'010'", "a b", '""',
           "$WORD", '"${UNSET:-x}"', '"${WORD:+y}$$"', '"${COMPOSE_PROJECT_NAME}"', "22:22"]  # fmt: skip
# The values that each key can have in a generated service. None of them prevents a container from starting.
RUNNABLE = {
    "environment": ["[A=1, WORD, B=x=y]", "{A: SCALAR, C: SCALAR, WORD: }", "{D: SCALAR, E: SCALAR}", "*variables", "{<<: *variables, F: 2}"],
    "env_file": ["a.env", "[a.env, b.env]", "[{path: b.env}, {path: none.env, required: false}]"],
    "labels": ["[a=1, b]", "{a: SCALAR, c: SCALAR}"],
    "volumes": ["['./a:/a', 'data:/data']", "['./b:/a:ro']", "[{type: bind, source: a, target: /b, read_only: true}]",
                "[{type: volume, source: shared, target: /data, volume: {nocopy: true}}]"],
    "networks": ["[front]", "[back, front]", "{back: {aliases: [x, y]}}", "{front: {aliases: [z]}, default: }"],
    "secrets": ["[key]", "[{source: key, target: other}]"],
    "extra_hosts": ["['a:192.0.2.1']", "{a: 192.0.2.2, b: 192.0.2.3}"],
    "ulimits": ["{nofile: 512}", "{nofile: {soft: 100, hard: 200}, core: 0}"],
    "cap_add": ["[NET_ADMIN]", "[SYS_TIME, NET_ADMIN]"],
    "cap_drop": ["[MKNOD]"],
    "dns_search": ["a.test", "[b.test, a.test]"],
    "tmpfs": ["/t", "['/u:size=1m']"],
    "expose": ["[81]", "['82/udp']"],
    "sysctls": ["[net.core.somaxconn=99]", "{net.core.somaxconn: 98}"],
    "devices": ["['/dev/null:/dev/other']", "[{source: /dev/zero, target: /dev/other, permissions: r}]"],
    "user": ["'1000'", "'1:2'"],
    "hostname": ["one", "$WORD"],
    "working_dir": ["/bin"],
    "read_only": ["yes", "false"],
    "tty": ["true"],
    "stdin_open": ["on"],
    "mem_limit": ["100m", "0.5g"],
    "cpu_shares": ["512"],
    "shm_size": ["10m"],
    "pids_limit": ["50"],
    "restart": ["always", "'no'", "no", "on-failure:3"],
    "stop_grace_period": ["1m30s", "55s"],
}  # fmt: skip
OTHERS = {
    "image": ["a", '"b:${UNSET-1}"'],
    "command": ["[a, SCALAR]", "a \"b c\" 'd\\e' f\\ g#h", "\"a #b ''\"", "a && b", "a 2>b", "a $$(b c) `d e`", "a \"\\n\\\"\"", "[]", "null"],
    "entrypoint": ["[]", "''", "sh -c", "[tini, --]"],
    "ports": ["[80, '81:81']", "['81:81/tcp', '127.0.0.1:82:82/udp']", "[{target: 81, published: 81}, '90-91:92-93']", "[{target: 1, host_ip: '::1'}]"],
    "healthcheck": ["{test: a b, retries: 0}", "{test: [CMD, a], interval: 1m5s}", "{test: [CMD-SHELL, b], timeout: 2s}", "{disable: true}"],
    "depends_on": ["[db]", "{db: {condition: service_healthy}}"],
    "stop_signal": ["SIGINT"],
    "deploy": ["{restart_policy: {condition: on-failure}}", "{replicas: 1}"],
}  # fmt: skip


def generate(generator: random.Random, directory: Path, is_runnable: bool) -> str:
    """Writes a project whose services get each key from several files, and returns a digest of it."""
    choices = RUNNABLE if is_runnable else RUNNABLE | OTHERS

    def service(name: str, fixed: str, has_tags: bool = False) -> str:
        text = f"  {name}:\n" + "".join(f"    {line}\n" for line in fixed.splitlines())
        for key, values in choices.items():
            if generator.random() < 0.4 and f"{key}:" not in fixed and (name, key) != ("extra", "depends_on"):
                value = re.sub("SCALAR", lambda _: generator.choice(SCALARS), generator.choice(values))
                if has_tags and key != "image" and value[0] != "*" and value != "null":
                    value = generator.choice([value, value, value, f"!override {value}", "!reset null"])
                text += f"    {key}: {value}\n"
        return text

    start = "x-variables: &variables {F: 1, G: $WORD}\nservices:\n"
    image = "image: localhost/small\n" + "command: sh -c 'trap exit TERM; sleep 1000 & wait'\n" * is_runnable
    rest = "networks: {front: , back: {internal: true, labels: [a=1]}}\n"
    rest += "volumes: {data: , shared: {name: all, driver_opts: {type: tmpfs, device: tmpfs}}}\n"
    files = {
        "compose.yaml": generator.choice(["", "name: shop\n", "name: x-$WORD\n"]) + "include: [more/compose.yaml]\n" + start
        + service("web", "extends: {file: base/all.yaml, service: base}") + service("worker", "extends: web")
        + ("" if is_runnable else "  db: {image: db}\n"),
        generator.choice(["compose.override.yaml", "docker-compose.override.yml"]): start
        + service("web", "init: false", True) + service("extra", "init: false", True),
        "base/all.yaml": start + service("base", image),
        "more/compose.yaml": start + service("extra", image) + rest + "secrets: {key: {file: a.env}}\n",
        "more/.env": "WORD=inner\nUNSET=set\n",
        ".env": "WORD=word\n" + generator.choice(["", "COMPOSE_PROJECT_NAME=live\n", "COMPOSE_FILE=compose.yaml\n"]),
    }  # fmt: skip
    for folder in (".", "base", "more"):
        files |= {f"{folder}/a.env": f"FROM={folder}\nHOST=db\n", f"{folder}/b.env": 'URL="x://$HOST/$WORD"\nFROM=b\n', f"{folder}/a/file": ""}
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    return hashlib.sha256(json.dumps(files).encode()).hexdigest()[:16]


def inspect() -> Table:
    """Returns the settings of all containers, without those that identify the tool or the instance."""
    found = {}
    for container in json.loads(output("docker", "inspect", *output("docker", "ps", "--quiet").split())):
        config, host = container["Config"], container["HostConfig"]
        keys = ["User", "Domainname", "Tty", "OpenStdin", "Cmd", "Entrypoint", "WorkingDir", "Image"]
        settings = {key: config.get(key) for key in keys}
        keys = ["Memory", "CpuShares", "ShmSize", "PidsLimit", "ReadonlyRootfs", "Sysctls", "Tmpfs", "Devices", "Privileged"]
        settings |= {key: host.get(key) for key in keys}
        settings |= {key: sorted(name.removeprefix("CAP_") for name in host[key] or []) for key in ["CapAdd", "CapDrop", "ExtraHosts", "DnsSearch"]}
        settings["ExposedPorts"] = sorted(port.removesuffix("/tcp") for port in config.get("ExposedPorts") or {})
        settings["Env"] = sorted(config["Env"])
        settings["Hostname"] = config["Hostname"].replace(container["Id"][:12], "")
        settings["Labels"] = {name: value for name, value in config["Labels"].items() if not re.match("com.docker.compose|woodward", name)}
        settings["Mounts"] = sorted([mount["Destination"], mount["Source"], mount["RW"]] for mount in container["Mounts"])
        own = {container["Id"][:12], container["Name"][1:]}
        # From Docker 25 on, the host name is in DNSNames instead of Aliases.
        networks = container["NetworkSettings"]["Networks"]
        settings["Networks"] = {name: sorted(set(one.get("DNSNames") or one["Aliases"]) - own) for name, one in networks.items()}
        # Where the file sets no limit, a container gets woodward's own instead of the engine's default.
        settings |= {f"Ulimit {limit['Name']}": limit for limit in host["Ulimits"] or [] if limit["Hard"] != ENGINE_NOFILE}
        found[container["Name"]] = {key: value or None for key, value in settings.items()}
    for kind, keys in [("network", ["Driver", "Internal"]), ("volume", ["Driver", "Options"])]:
        names = output("docker", kind, "ls", "--format={{.Name}}").split()
        for one in json.loads(output("docker", kind, "inspect", *names)) if names else []:
            found[f"{kind} {one['Name']}"] = {key: one[key] or None for key in keys}
    return found


def recorded(name: str, digest: str, ask_compose: Callable[[], Table]) -> Table:
    """Returns what Compose has produced for the project with this digest."""
    file, here = RECORDINGS / f"{name}.json", str(Path.cwd())
    live = {"project": digest, "result": unescape(ask_compose(), here, "<directory>")} if arguments.compose else None
    if live and os.environ.get("WOODWARD_UPDATE") == "1":
        file.write_text(json.dumps(live, sort_keys=True) + "\n")
    recording = json.loads(file.read_text()) if file.exists() else {}
    hint = "hint: run WOODWARD_UPDATE=1 tests/containers/compose-live, and review the changes"
    if recording.get("project") != digest:
        sys.exit(f"cannot compare with Compose: {file.name} is not a recording of the generated project\n{hint}")
    if live and live != recording:
        sys.exit(f"Compose does not produce the result in {file.name}, but:\n{json.dumps(live, sort_keys=True)}\n{hint}")
    result: Table = unescape(recording["result"], "<directory>", here)
    return result


def compare_generated(seed: int) -> None:
    directory = Path(f"Project.{seed}").absolute()
    digest = generate(random.Random(seed), directory, False)
    config = recorded(f"config-{seed}", digest, lambda: json.loads(output(arguments.compose, "config", "--format", "json", cwd=directory)))
    outcome, differences = compare_file(directory / "compose.yaml", config)
    if outcome != "complete" or differences:
        sys.exit("\n".join([f"seed {seed}: {outcome}", *differences]))


def inspect_under_compose(project: Path) -> Table:
    output(arguments.compose, "up", "--detach", "--pull=never", cwd=project)
    found = inspect()
    output(arguments.compose, "down", "--volumes", "--timeout=0", cwd=project)
    return found


def main() -> None:
    record = Path("record.json")
    if arguments.command == "config":
        for seed in CONFIG_SEEDS:
            compare_generated(seed)
        print(f"{len(CONFIG_SEEDS)} projects agree")
    elif arguments.command == "files":
        if not arguments.compose:
            parser.error("files needs --compose")
        for file in (Path(file).absolute() for file in arguments.files):
            config = run(arguments.compose, "config", "--format", "json", cwd=file.parent)
            outcome, differences = ("invalid", config.stderr.splitlines()[-1:]) if config.returncode else compare_file(file, json.loads(config.stdout))
            print(file, outcome, *differences, sep="\t")
    elif arguments.command == "prepare":
        project = Path("project")
        digest = generate(random.Random(CONTAINER_SEED), project, True)
        record.write_text(json.dumps(recorded(f"containers-{CONTAINER_SEED}", digest, lambda: inspect_under_compose(project))))
        output(arguments.woodward, "import", "compose", "compose.yaml", "--engine", "docker", "-o", "../tree.toml", cwd=project)
    else:
        theirs, ours = json.loads(record.read_text()), inspect()
        differences = [f"{name} {key}: Compose has {value!r}, woodward has {ours.get(name, {}).get(key)!r}"
                       for name, settings in theirs.items() for key, value in settings.items()
                       if ours.get(name, {}).get(key) != value]  # fmt: skip
        if differences or theirs.keys() != ours.keys():
            sys.exit("\n".join([f"{sorted(theirs)} under Compose, {sorted(ours)} under woodward", *differences]))
        print(f"{sum(name.startswith('/') for name in theirs)} containers agree")


parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--woodward", required=True)
parser.add_argument("--compose", help="the real Docker Compose")
parser.add_argument("command", choices=["config", "files", "prepare", "compare"])
parser.add_argument("files", nargs="*")
arguments = parser.parse_args()
main()
