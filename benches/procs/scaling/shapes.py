"""Tree files of many shapes and of any size."""

import random
from collections.abc import Callable
from dataclasses import dataclass

DEPENDENCIES = 'order = "dependencies"\n'
SLEEP = 'command = ["sleep", "100000"]\n'
# Keys that the services of a random tree may have. Each service replaces `#` with a name of its own.
EXTRAS = [
    'ready.file = "/etc/passwd"\n',
    'health = { exec = "true", every = "1h" }\n',
    'listen = [{ unix = "${dir}/#.sock", mode = "0600" }]\n',
    'directories = ["data/#"]\n',
    'files = ["/etc/passwd"]\n',
    'limit = { intensity = 3, period = "1m" }\n',
    'restart = "transient"\n',
    'environment.NAME = "#"\n',
]


@dataclass(frozen=True)
class Tree:
    """The text of a tree file, with the paths of the services at its two ends."""

    text: str
    first: str
    last: str


def root(keys: str) -> str:
    return f'id = "site"\n{keys}environment.RELEASE = "${{release}}"\n[vars]\nrelease = 1\n[defaults]\noutput = "null"\n'


def child(name: str, keys: str, level: int = 1) -> str:
    return f'[[{".".join(["child"] * level)}]]\nid = "{name}"\n{keys}'


def edges(key: str, names: list[str]) -> str:
    if not names:
        return ""
    return f"after = {names}\n{key} = {names}\n" if key == "restart_with" else f"{key} = {names}\n"


def flat(size: int, keys: str, keys_of: Callable[[int], str] = lambda _: "") -> Tree:
    children = "".join(child(f"s{number}", SLEEP + keys_of(number)) for number in range(size))
    return Tree(root(keys) + children, "site/s0", f"site/s{size - 1}")


def chain(key: str, size: int) -> Tree:
    return flat(size, DEPENDENCIES, lambda number: edges(key, [f"s{number - 1}"] if number else []))


def fan_in(size: int) -> Tree:
    """The last service depends on all the others."""
    return flat(size, DEPENDENCIES, lambda number: edges("after", [f"s{other}" for other in range(number)] if number == size - 1 else []))


def fan_out(size: int) -> Tree:
    """All other services restart with the first one."""
    return flat(size, DEPENDENCIES, lambda number: edges("restart_with", ["s0"] if number else []))


def deep(size: int) -> Tree:
    """Each level has the next level and an equal share of the services. Ten times the size has ten times the levels, up to 30."""
    levels = 3 if size < 300 else 30
    text = root("")
    for level in range(1, levels + 1):
        text += "".join(child(f"s{number}", SLEEP, level) for number in range(size // levels))
        if level < levels:
            text += child("g", "", level)
    return Tree(text, "site/s0", "site/" + "g/" * (levels - 1) + "s0")


def pool(size: int) -> Tree:
    return Tree(root(DEPENDENCIES) + child("s${n}", f"each.n = {size}\n{SLEEP}"), "site/s0", f"site/s{size - 1}")


def jobs(size: int) -> Tree:
    text = root(DEPENDENCIES) + child("s0", SLEEP)
    for number in range(1, size):
        text += child(f"s{number}", 'kind = "oneshot"\ncommand = ["true"]\nschedule.every = "24h"\nafter = ["s0"]\n')
    return Tree(text, "site/s0", f"site/s{size - 1}")


def drawn(seed: int, size: int) -> Tree:
    """Draws the habits of a site from the seed, so that both sizes have the same kind of tree."""
    habits = random.Random(seed)
    groups = habits.choice([1, 3, max(1, size // 10)])
    strategy = habits.choice(["one_for_one", "one_for_one", "rest_for_one", "one_for_all"])
    has_dependencies = strategy == "one_for_one" or habits.random() < 0.5
    reach = habits.choice([2, 10, size])
    edge_count = habits.randint(1, 3)
    kinds = habits.sample(["after", "optional_after", "restart_with"], habits.randint(1, 3))
    share_of_oneshots = habits.choice([0, 0.2])
    service = SLEEP + "".join(habits.sample(EXTRAS, habits.randint(0, 3)))
    supervisor = f'strategy = "{strategy}"\n' + (DEPENDENCIES if has_dependencies else "")

    def dependencies(prefix: str, number: int, keys: list[str]) -> str:
        candidates = range(max(0, number - reach), number)
        chosen: dict[str, list[str]] = {}
        for other in habits.sample(candidates, min(edge_count, len(candidates))):
            chosen.setdefault(habits.choice(keys), []).append(f"{prefix}{other}")
        if "restart_with" in chosen:
            chosen["after"] = chosen.get("after", []) + chosen["restart_with"]
        return "".join(f"{key} = {names}\n" for key, names in chosen.items())

    text, members = root(DEPENDENCIES), size // groups
    for group in range(groups):
        text += child(f"g{group}", supervisor + dependencies("g", group, ["after", "optional_after"]))
        for number in range(members):
            is_oneshot = 0 < number < members - 1 and habits.random() < share_of_oneshots
            keys = 'kind = "oneshot"\ncommand = ["true"]\n' if is_oneshot else service.replace("#", f"{group}-{number}")
            text += child(f"s{number}", keys + (dependencies("s", number, kinds) if has_dependencies else ""), 2)
    return Tree(text, "site/g0/s0", f"site/g{groups - 1}/s{members - 1}")


Shape = Callable[[int], Tree]
SHAPES: dict[str, Shape] = {
    "wide": lambda size: flat(size, DEPENDENCIES),
    "listed": lambda size: flat(size, ""),
    "after": lambda size: chain("after", size),
    "optional_after": lambda size: chain("optional_after", size),
    "restart_with": lambda size: chain("restart_with", size),
    "rest_for_one": lambda size: flat(size, 'strategy = "rest_for_one"\n'),
    "one_for_all": lambda size: flat(size, 'strategy = "one_for_all"\n'),
    "fan-in": fan_in,
    "fan-out": fan_out,
    "deep": deep,
    "pool": pool,
    "jobs": jobs,
}
