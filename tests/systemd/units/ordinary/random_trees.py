"""Generates the ordinary random trees: the default semantics and limit, and the keys that sites commonly use.

usage: random_trees.py DIRECTORY COUNT    Writes the trees of the first COUNT seeds.
"""

import json
import sys
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

Keys = dict[str, Any]

PROGRAM = "/usr/local/bin/service"
# Each side has its own directory and its own loopback address.
RUN, HOST = "@RUN@", "@HOST@"
NAME = "@NAME@"
SHORT_BACKOFF: Keys = {"immediate": 1, "first": "300ms", "factor": 1.5, "max": "600ms", "jitter": "5%", "reset_after": "1h"}
LONG_BACKOFF: Keys = {"immediate": 0, "first": "1h", "max": "1h"}

PROCESS_KEYS: list[Keys] = [
    {"user": "games"},
    {"user": "nobody", "group": "daemon", "supplementary_groups": ["adm"]},
    {"umask": "0027"},
    {"nice": 3},
    {"oom_score_adjust": 200},
    {"limits": {"core": 4096, "memlock": 65536, "nofile": 500, "nproc": 900, "stack": 4194304}},
    {"working_directory": "/usr/share"},
    {"environment_file": f"{RUN}/env"},
    {"pass_environment": False},
    {"no_new_privileges": True},
    {"capabilities": ["CAP_CHOWN", "CAP_DAC_OVERRIDE"]},
    {"private_tmp": True},
    {"harden": "strict"},
    {"output": "journal"},
]


@dataclass(eq=False)
class Child:
    """A service, or a supervisor if it has children."""

    id: str
    keys: Keys = field(default_factory=dict)
    children: list["Child"] = field(default_factory=list)
    parent: "Child | None" = None
    # A renamed child has this after its `id` in the tree, and keeps the names of its files.
    suffix: str = ""

    @property
    def path(self) -> str:
        return f"{self.parent.path}/{self.id}{self.suffix}" if self.parent else self.id

    @property
    def is_service(self) -> bool:
        return not self.children and "kind" not in self.keys

    @property
    def is_lazy(self) -> bool:
        return any(socket.get("lazy") for socket in self.keys.get("listen", []))

    @property
    def has_dependencies(self) -> bool:
        return bool(self.keys.get("after")) or self.parent is not None and self.parent.has_dependencies

    def descendants(self) -> list["Child"]:
        return [below for child in self.children for below in [child, *child.descendants()]]

    def dependents(self) -> list["Child"]:
        """Returns the siblings that depend on this child, directly or indirectly."""
        found = [self]
        for sibling in self.parent.children if self.parent else []:
            if any(other.id in sibling.keys.get("after", []) for other in found):
                found.append(sibling)
        return found[1:]

    def text(self, table: str = "") -> str:
        below = f"{table}.child" if table else "child"
        keys = {"id": self.id + self.suffix, **self.keys}
        lines = [f"{key} = {toml(value)}\n".replace(NAME, self.id) for key, value in keys.items()]
        return "".join(lines + [f"[[{below}]]\n{child.text(below)}" for child in self.children])


def toml(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {toml(inner)}" for key, inner in value.items()) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(map(toml, value)) + "]"
    return json.dumps(value)


def command(*words: str) -> list[str]:
    return [PROGRAM, RUN, NAME, *words]


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        # Up to 100 consecutive seeds can run side by side.
        self.port = 10000 + seed % 100 * 100
        self.count = 0

        self.root = Child(f"t{seed}")
        self.root.keys["defaults"] = {"backoff": SHORT_BACKOFF, "shutdown": "5m"}
        self.fill(self.root)
        if self.chance(30):
            self.root.keys["exhausted"] = "park"

    def chance(self, percent: int) -> bool:
        return self.random.randrange(100) < percent

    def add(self, parent: Child, letter: str, keys: Keys) -> Child:
        self.count += 1
        parent.children.append(Child(f"{letter}{self.count}", keys, parent=parent))
        return parent.children[-1]

    def fill(self, supervisor: Child) -> None:
        """Gives a supervisor its keys and its children."""
        is_root = supervisor.parent is None
        is_ordered = self.chance(60 if is_root else 30)
        groups = ["rest_for_one"] if is_ordered else ["rest_for_one", "one_for_all"]
        strategy = self.random.choice(groups) if self.chance(20 if is_root else 60) else "one_for_one"
        supervisor.keys |= {"strategy": strategy, "order": "dependencies" if is_ordered else "listed"}
        if not is_root or self.chance(25):
            supervisor.keys |= {"intensity": self.random.randrange(1, 3), "period": "1h"}
        else:
            # Native units park the member of a restart group differently, so crash loops escalate here.
            supervisor.keys["intensity"] = 5
        if self.chance(20):
            supervisor.keys |= {"environment": {"COLOUR": "blue"}, "environment_file": f"{RUN}/env"}

        # A child that stays down differs in the named ways if it has a restart group, or a supervisor that restarts.
        is_flat = is_root and strategy == "one_for_one"
        needed: list[Child] = []
        if is_flat and self.chance(30):
            needed.append(self.add(supervisor, "x", self.external()))

        for _ in range(self.random.randrange(2, 4) if is_root else 2):
            child = self.nested(supervisor, is_flat) if is_root and self.chance(20) else self.service(supervisor, is_flat)
            self.order(child, needed)
            needed.append(child)
            if is_flat and is_ordered and child.is_service and self.chance(25):
                needed.append(self.migration(supervisor, child))

        if is_flat and is_ordered and self.chance(25):
            for _ in range(8):
                self.service(supervisor, is_flat=False, is_plain=True).keys["after"] = [needed[-1].id]
        for _ in range(self.random.randrange(3) if is_root else 0):
            self.order(self.leaf(supervisor, is_flat), needed)
        if is_root and self.chance(10):
            self.add(supervisor, "j", {"kind": "oneshot", "command": command("once"), "schedule": {"at": "*:*:0/10"}})

    def order(self, child: Child, earlier: list[Child]) -> None:
        assert child.parent
        if child.parent.keys["order"] == "dependencies":
            earlier = [other for other in earlier if self.chance(60)]
            child.keys["after"] = [other.id for other in earlier]

            can_follow = child.parent.keys["strategy"] == "one_for_one" and child.id[0] in "ws"
            followed = [other.id for other in earlier if other.id[0] == "w" and can_follow and self.chance(25)]
            if followed:
                child.keys["restart_with"] = followed

        if child.is_service and earlier and earlier[-1].id[0] in "wbrm":
            child.keys.setdefault("environment", {})["EARLIER"] = earlier[-1].id

    def external(self) -> Keys:
        probe = {"exec": ["test", "!", "-e", f"{RUN}/outage"]}
        return {"kind": "external", "ready": probe, "health": {"every": "1s", "timeout": "1m", "misses": 1}}

    def migration(self, parent: Child, database: Child) -> Child:
        keys: Keys = {"kind": "oneshot", "command": command("once"), "after": [database.id], "runtime_max": "1h"}
        return self.add(parent, "m", keys | {"limit": {"intensity": 1, "period": "1h"}})

    def nested(self, parent: Child, is_flat: bool) -> Child:
        child = self.add(parent, "s", {"backoff": SHORT_BACKOFF})
        if is_flat and self.chance(50):
            child.keys["exhausted"] = "park"
            if self.chance(50):
                child.keys["retry_after"] = "1s"
        self.fill(child)
        return child

    def leaf(self, parent: Child, is_flat: bool) -> Child:
        """Adds a service on which no other depends."""
        kind = self.random.choice(["lazy", "lazy", "transient", "temporary", "manual"] if is_flat else ["lazy"])
        if kind == "lazy":
            child = self.add(parent, "l", {})
            child.keys["command"] = command("serve", HOST, str(self.port + 2 * self.count))
            self.add_socket(child)
            child.keys["listen"][0]["lazy"] = True
            return child

        child = self.service(parent, is_flat=False, letter="e")
        child.keys |= {"autostart": False} if kind == "manual" else {"restart": kind}
        if kind == "transient":
            child.keys |= {"success_exit_status": [3, 75], "restart_force_exit_status": [75]}
        return child

    def service(self, parent: Child, is_flat: bool, is_plain: bool = False, letter: str = "w") -> Child:
        policy: Keys = {}
        if is_flat and self.chance(25):
            letter, policy = "b", {"backoff": LONG_BACKOFF}
        elif is_flat and self.chance(15):
            letter, policy = "r", {"limit": {"intensity": 0, "period": "1h", "retry_after": "1s"}}
        elif is_flat and self.chance(50):
            limit = {"intensity": self.random.randrange(2), "period": "1h", "exhausted": "park"}
            policy = {"limit": limit, "restart_prevent_exit_status": [78]}

        child = self.add(parent, letter, policy)
        port = str(self.port + 2 * self.count)
        child.keys["command"] = command("serve", HOST, port)
        self.add_probes(child, f"{HOST}:{port}", is_plain)
        if is_plain:
            return child

        for keys in self.random.sample(PROCESS_KEYS, self.random.randrange(4)):
            child.keys |= keys
        if "log" not in child.keys["ready"] and self.chance(10):
            child.keys["output"] = "null"
        if "harden" in child.keys or self.chance(30):
            child.keys["directories"] = [RUN, f"{RUN}/{child.id}.d"]
        if self.chance(15):
            child.keys["command_on_restart"] = command("serve", HOST, port, "again")
        if self.chance(20):
            child.keys["files"] = [f"{RUN}/{child.id}.code"]
        if self.chance(40):
            self.add_socket(child)
        self.add_hooks(child)
        return child

    def add_probes(self, child: Child, address: str, is_plain: bool) -> None:
        http = {"http": f"http://{address}/", "status": 202, "headers": {"Accept": "red"}}
        corba = {"corbaloc": f"corbaloc::{address}/Manager"}
        repeatable: list[Keys] = [{"tcp": address}, {"unix": f"{RUN}/{child.id}.probe"}, http, corba]
        repeatable += [corba | {"operation": "_non_existent"}, {"exec": command("check")}]
        others: list[Keys] = [{"log": "is up"}, {"file": f"{RUN}/{child.id}.ready", "contains": "up"}]

        if is_plain or self.chance(40):
            child.keys |= {"ready": {"notify": True, "within": "5m"}, "environment": {"NOTIFIES": "1"}}
        else:
            settle = {"settle": "100ms"} if self.chance(20) else {}
            child.keys["ready"] = self.random.choice(repeatable + others) | {"within": "5m"} | settle
        if is_plain or not self.chance(30):
            return

        timing: Keys = {"every": "1s", "retry_every": "200ms", "timeout": "1m", "misses": 2, "start_after": "100ms"}
        if self.chance(25):
            timing = {"class": "critical", "timeout": "1m", "action": "report"}
        else:
            timing["shutdown"] = "4m"
        child.keys["health"] = self.random.choice(repeatable) | timing

    def add_socket(self, child: Child) -> None:
        if self.chance(40):
            child.keys["listen"] = [{"stream": f"{HOST}:{self.port + 2 * self.count + 1}", "name": "http", "backlog": 50}]
        else:
            owner = {"mode": "0660", "user": "games", "group": "adm"} if self.chance(50) else {"mode": "0666"}
            child.keys["listen"] = [{"unix": f"{RUN}/{child.id}.d/socket"} | owner]
            child.keys["directories"] = [RUN, f"{RUN}/{child.id}.d"]

    def add_hooks(self, child: Child) -> None:
        for hook in ["before_start", "after_ready", "after_stop"]:
            if self.chance(30):
                child.keys[hook] = command("note", hook)

        if self.chance(25):
            child.keys["stop"] = {"command": command("note", "stop")} | ({"wait": "100ms"} if self.chance(40) else {})
        elif self.chance(25):
            child.keys["stop"] = {"signal": "SIGINT", "kill": self.random.choice(["group", "process"])}
        if self.chance(20):
            child.keys["reload"] = self.random.choice([{"signal": "SIGHUP"}, {"command": command("note", "reload")}])


def write(root: Child, run: Path, host: str) -> Path:
    """Writes the files that a tree names into the directory of one side, and the tree beside it. Returns the tree file."""
    run.mkdir(parents=True, exist_ok=True)
    run.chmod(0o777)
    (run / "env").write_text("SHAPE=round\n")
    for child in root.descendants():
        for name in child.keys.get("files", []):
            Path(name.replace(RUN, str(run))).touch()

    # Root refuses a tree in a directory that its services can write to.
    file = run.parent / f"{root.id}.toml"
    file.write_text(root.text().replace(RUN, str(run)).replace(HOST, host))
    return file


if __name__ == "__main__":
    for number in range(int(sys.argv[2])):
        print(write(Generator(number).root, Path(sys.argv[1]) / str(number), "127.0.0.2"))
