"""Random trees that combine woodward's features, for the witness."""

import enum
import random
from collections.abc import Iterator
from dataclasses import dataclass, field

# Each successful start appends "PID RELEASE" to NAME.runs, and each failure appends a line to `failures`.
# A service that can be busy appends "NAME PID UPTIME" to `cuts` if it is stopped while it is busy.
PROGRAM = """name=$1 release=$2 kind=$3
fail() { echo "$name" >>failures; echo "$name fails"; exit 1; }
[ ! -e "$name.broken" ] || fail
case $kind:$release in
  service:dies) echo ready; fail ;;
  service:fades) echo ready; sleep 1.2; fail ;;
  *:fails) fail ;;
esac
rm -f "$name.hung" "$name.drained"
echo "$$ $release" >>"$name.runs"
[ "$kind" = service ] || exit "${STATUS:-0}"
[ "$4" = busy ] || { echo ready; exec sleep 100000; }
trap '[ ! -e "$name.busy" ] || { read -r now _ </proc/uptime; echo "$name $$ $now" >>cuts; }; kill $!; exit' TERM
sleep 100000 &
echo ready
wait
"""
BUSY_MAX = 1


class Kind(enum.Enum):
    SUPERVISOR = "supervisor"
    POOL = "pool"
    DYNAMIC = "dynamic"
    SERVICE = "service"
    ONESHOT = "oneshot"
    JOB = "job"
    EXTERNAL = "external"
    DEVICE = "device"


SUPERVISORS = (Kind.SUPERVISOR, Kind.POOL, Kind.DYNAMIC)
PROGRAMS = (Kind.SERVICE, Kind.ONESHOT, Kind.JOB)
EXTERNALS = (Kind.EXTERNAL, Kind.DEVICE)


@dataclass(eq=False)
class Child:
    """A node of a tree. Its name is unique in the tree, and is the stem of the files that its program reads and writes."""

    name: str
    kind: Kind
    parent: "Child | None"
    path: str
    keys: dict[str, str] = field(default_factory=dict)
    children: list["Child"] = field(default_factory=list)
    after: list["Child"] = field(default_factory=list)
    restart_with: list["Child"] = field(default_factory=list)
    # The suffix of the file that makes the health check fail. A new process removes "hung", but not "unhealthy".
    health_flag: str | None = None

    def add(self, kind: Kind) -> "Child":
        name = f"{self.name}{len(self.children)}"
        child = Child(name, kind, self, f"{self.path}/{name}")
        self.children.append(child)
        return child

    def walk(self, *kinds: Kind) -> Iterator["Child"]:
        if not kinds or self.kind in kinds:
            yield self
        for child in self.children:
            yield from child.walk(*kinds)

    def lineage(self) -> list["Child"]:
        """Returns this child and the supervisors above it."""
        return [self, *self.parent.lineage()] if self.parent else [self]

    @property
    def is_instance(self) -> bool:
        return self.parent is not None and self.parent.kind is Kind.DYNAMIC

    @property
    def variable(self) -> str:
        """Returns the variable that names the release. The members of a pool and the instances of a template share one."""
        return self.parent.name if self.parent and self.parent.kind is not Kind.SUPERVISOR else self.name

    def prerequisites(self) -> set["Child"]:
        """Returns everything that this child's start may have to wait for."""
        if not self.parent:
            return set()

        siblings = self.parent.children
        direct = self.after if "order" in self.parent.keys else siblings[:siblings.index(self)]
        found = self.parent.prerequisites()
        for sibling in direct:
            found |= {*sibling.walk(), *sibling.prerequisites()}
        return found

    def toml(self) -> str:
        table = ".".join(["child"] * self.path.count("/"))
        keys = {"id": f'"{self.name}"', **self.keys}
        if self.after:
            keys["after"] = str([sibling.name for sibling in self.after])
        if self.restart_with:
            keys["restart_with"] = str([sibling.name for sibling in self.restart_with])
        text = section(f"[[{table}]]" if table else "", keys)

        if self.kind is Kind.POOL:
            name = self.name + "${n}"
            member = {"id": f'"{name}"', "each.n": str(len(self.children)), **service_keys(name, self.name)}
            return text + section(f"[[{table}.child]]", member)
        if self.kind is Kind.DYNAMIC:
            return text + section(f"[{table}.template]", {"id": '"i"', **service_keys("${arg.name}", self.name)})
        return text + "".join(child.toml() for child in self.children)


def section(header: str, keys: dict[str, str]) -> str:
    return header + "\n" + "".join(f"{key} = {value}\n" for key, value in keys.items())


def command(name: str, variable: str, kind: Kind) -> str:
    return f'"sh program {name} ${{{variable}}} {kind.value}"'


def service_keys(name: str, variable: str) -> dict[str, str]:
    return {"command": command(name, variable, Kind.SERVICE), "ready.log": '"ready"', "backoff": "false"}


def fill_service(rng: random.Random, child: Child) -> None:
    child.keys = service_keys(child.name, child.variable)
    child.keys["restart"] = rng.choice(['"permanent"', '"transient"'])
    child.keys["backoff"] = rng.choice(["false", '{ first = "10ms", max = "20ms" }'])

    if rng.random() < 0.6:
        child.keys["limit.intensity"] = str(rng.randint(0, 2))
        if rng.random() < 0.12:
            child.keys["limit.min_uptime"] = '"4s"'
    if rng.random() < 0.25:
        child.health_flag, action = rng.choice([("hung", "restart"), ("unhealthy", "report")])
        probe = f"test ! -e {child.name}.{child.health_flag}"
        child.keys["health"] = f'{{ exec = "{probe}", every = "500ms", timeout = "1m", misses = 1, action = "{action}" }}'
    if (draw := rng.random()) < 0.35:
        agreement = f', drain = "touch {child.name}.drained", resume = "rm -f {child.name}.drained"' if draw < 0.15 else ""
        child.keys["busy"] = f'{{ file = "{child.name}.busy", every = "500ms", max = "{BUSY_MAX}s"{agreement} }}'
        child.keys["command"] = child.keys["command"].removesuffix('"') + ' busy"'


def fill_oneshot(rng: random.Random, child: Child) -> None:
    child.keys = {"kind": '"oneshot"', "command": command(child.name, child.variable, child.kind)}
    if rng.random() < 0.3:
        child.keys |= {"success_exit_status": "[3]", "environment.STATUS": '"3"'}

    if child.kind is Kind.JOB:
        # Only the operator runs the job, so that a seed repeats the same sequence.
        child.keys["schedule"] = '"2099-01-01 00:00"'
    else:
        child.keys["backoff"] = "false"


def fill_supervisor(rng: random.Random, node: Child) -> None:
    node.keys["strategy"] = rng.choice(['"one_for_one"', '"one_for_one"', '"rest_for_one"', '"one_for_all"'])
    if rng.random() < 0.7:
        node.keys["order"] = '"dependencies"'

    depth = node.path.count("/")
    kinds = [Kind.SERVICE] * 4 + list(Kind) + [Kind.SUPERVISOR] * 2
    if depth == 2:
        kinds = [kind for kind in kinds if kind not in SUPERVISORS]
    count = rng.randint(1, 2) if depth else rng.randint(2, 4)

    for kind in [*rng.choices(kinds, k=count), Kind.SERVICE]:
        earlier = [sibling for sibling in node.children if sibling.kind is not Kind.JOB]
        child = node.add(kind)
        if "order" in node.keys:
            child.after = [sibling for sibling in earlier if rng.random() < 0.35]
            if kind not in (Kind.JOB, *EXTERNALS):
                child.restart_with = [sibling for sibling in child.after if rng.random() < 0.4]
        fill(rng, child)


def fill(rng: random.Random, child: Child) -> None:
    if child.kind in SUPERVISORS:
        child.keys = {"intensity": rng.choice("13"), "backoff": "false", "exhausted": rng.choice(['"escalate"', '"park"'])}

    match child.kind:
        case Kind.SUPERVISOR:
            fill_supervisor(rng, child)
        case Kind.POOL:
            for _ in range(rng.randint(2, 3)):
                child.add(Kind.SERVICE)
        case Kind.DYNAMIC:
            child.keys["strategy"] = '"simple_one_for_one"'
        case Kind.SERVICE:
            fill_service(rng, child)
        case Kind.ONESHOT | Kind.JOB:
            fill_oneshot(rng, child)
        case Kind.EXTERNAL:
            health = '{ every = "500ms", timeout = "1m", misses = 1 }'
            child.keys = {"kind": '"external"', "ready.exec": f'"test -e {child.name}.present"', "health": health}
        case Kind.DEVICE:
            child.keys = {"kind": '"external"', "ready.device": f'"${{dir}}/{child.name}.present"'}


def random_tree(rng: random.Random) -> Child:
    keys = {"intensity": rng.choice("25"), "exhausted": '"park"', "defaults.working_directory": '"${dir}"'}
    root = Child("t", Kind.SUPERVISOR, None, "t", keys)
    fill_supervisor(rng, root)
    return root
