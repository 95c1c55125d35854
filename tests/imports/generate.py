"""Generates supervisord files and Procfiles from a seed."""

from dataclasses import dataclass, field
from random import Random

ARGUMENTS = [
    "plain", "'two words'", '"a \\"b\\""', '"\\$x"', "a\\ b", "''", "100%%", "a#x", "a;b", "$HOME", "${HOME}", "*", "|",
    "'#x'", "é", "%(program_name)s", "%(group_name)s-%(process_num)03d", "%(numprocs)d", "%(here)s/x", "%(ENV_WORDS)s",
    "--x=%(ENV_WORDS)s", '"%(ENV_WORD)s y"', "%(ENV_EMPTY)s", "$%(ENV_WORD)s", "%(ENV_SITE)s", "\n    continued",
]  # fmt: skip
ASSIGNMENTS = [
    "A=1", 'B="x, y=z"', "C='it is'", "D=/usr/bin:/bin", 'E="%(ENV_WORD)s"', "F=%(process_num)d", 'G=""',
    'H="$HOME ${x}"', "SITE=south", 'HOME="%(here)s"', 'I="5%%"', "WORD=own",
]  # fmt: skip
LOCALES = [
    {"LANG": "C.UTF-8"}, {}, {"LANG": "xx_XX.UTF-8"}, {"LC_ALL": "C"}, {"LANG": "C.UTF-8", "LC_CTYPE": "POSIX"},
    {"PYTHONCOERCECLOCALE": "0"}, {"LC_ALL": "", "LANG": "C"},
]  # fmt: skip
LOG_FILES = [
    "AUTO", "NONE", "/dev/null", "/dev/stdout", "/dev/stderr", "/dev/fd/1", "logs/{}.log", "%(here)s/{}.log", "~/{}.log",
    "%(ENV_LOGS)s/{}.log", "logs/shared.log",
]  # fmt: skip


@dataclass
class Process:
    """One process of a generated supervisord file."""

    name: str
    group: str
    priority: int
    keys: dict[str, str]
    #: What the probe does in each run before it stays up: "short" or "long", and an exit code or "crash".
    script: list[str]


@dataclass
class Site:
    """The files of one comparison, and the variables with which they are imported and run."""

    files: dict[str, str] = field(default_factory=dict)
    processes: list[Process] = field(default_factory=list)
    at_import: dict[str, str] = field(default_factory=dict)
    at_run: dict[str, str] = field(default_factory=dict)
    formation: str = ""


def some(random: Random, items: list[str], most: int) -> list[str]:
    return random.sample(items, random.randint(0, most))


def variables(random: Random) -> dict[str, str]:
    return {
        "WORDS": random.choice(["", "-v", "--workers 2", "a 'b c'  d\\ e"]),
        "WORD": random.choice(["one", "two"]),
        "EMPTY": "",
        "SWITCH": random.choice(["1", "yes", "True", "0", "off"]),
    }


def lifecycle(random: Random, keys: dict[str, str], mixed: bool) -> list[str]:
    """Sets the keys that govern restarts, and returns a script. Only a mixed script depends on the speed of the host."""
    keys["startretries"] = str(random.randint(0, 2))
    keys["startsecs"], lengths = random.choice(
        [("600", ["short"]), ("1", ["long"]), ("0", ["long"]), *([("10", ["short", "short", "long"])] if mixed else [])]
    )
    ends = ["0", "0", "1", "2", "crash"]
    return [f"{random.choice(lengths)} {random.choice(ends)}" for _ in range(random.randint(0, 5 if mixed else 3))]


def program(random: Random, name: str) -> dict[str, str]:
    keys = {"command": " ".join(["@PROBE@", *some(random, ARGUMENTS, 6)])}
    choices = {
        "autorestart": ["true", "false", "unexpected"],
        "autostart": ["true", "yes", "false", "%(ENV_SWITCH)s"],
        "directory": ["work", "%(here)s", "/", "%(ENV_LOGS)s"],
        "environment": [",".join(some(random, ASSIGNMENTS, 4)), ",\n  ".join(some(random, ASSIGNMENTS, 4))],
        "exitcodes": ["0,2", "1", "2, 1"],
        "numprocs": ["2", "3"],
        "priority": ["1", "10"],
        "redirect_stderr": ["true", "false"],
        "stopasgroup": ["true", "false"],
        "stopsignal": ["INT", "hup", "SIGQUIT", "10"],
        "umask": ["002", "77"],
        "user": ["nobody", "root", "1"],
        "not_a_key": ["ignored"],
    }
    keys |= {key: random.choice(values) for key, values in choices.items() if random.random() < 0.45}
    if "numprocs" in keys:
        keys |= {"process_name": "%(program_name)s_%(process_num)02d", "numprocs_start": random.choice(["0", "7"])}
    for stream in random.sample(["stdout", "stderr"], random.choice([0, 1, 2, 2])):
        keys[f"{stream}_logfile"] = random.choice(LOG_FILES).format(f"{name}-%(process_num)d" + random.choice(["", f"-{stream}"]))
        keys[f"{stream}_logfile_maxbytes"] = "0" if "/dev" in keys[f"{stream}_logfile"] or "shared" in keys[f"{stream}_logfile"] else "1MB"
    # A process with the short timeout is never released, so it has to be killed.
    keys["stopwaitsecs"] = random.choice(["600", "600", "600", "1"])
    return keys


def supervisord(seed: int, mixed: bool) -> Site:
    random = Random(seed)
    site = Site(at_import=variables(random), at_run=variables(random) | LOCALES[seed % len(LOCALES)])
    site.files["site.conf"] = (
        "[supervisord]\nnodaemon=true ; a comment\nsilent=true\nchildlogdir=auto\numask=077\ndirectory=/\nenvironment=SITE=north\n"
        "[unix_http_server]\nfile=%(here)s/socket\n[include]\nfiles=conf.d/*.conf\n"
        "[rpcinterface:supervisor]\nsupervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface\n"
    )
    site.files["conf.d/more.conf"] = ""
    grouped = some(random, ["a", "b", "c"], 2)
    group_priority = random.choice([1, 999])
    site.files["site.conf"] += f"[group:g]\nprograms={','.join(grouped)}\npriority={group_priority}\n"
    for name in ["a", "b", "c", "d", "e", "slow", "other"]:
        keys = program(random, name)
        script = lifecycle(random, keys, mixed)
        if name in ("slow", "other"):
            # "other" is killed while "slow" is being stopped.
            keys |= {"autostart": "true", "autorestart": "true", "numprocs": "1", "process_name": name}
            keys |= {"stopwaitsecs": "600", "startsecs": "0"}
            script = []
        lines = "".join(f"{key}{random.choice(['=', ' = ', ': '])}{value}\n" for key, value in keys.items())
        site.files[random.choice(list(site.files))] += f"[program:{name}]\n{lines}"
        first = int(keys.get("numprocs_start", 0))
        for number in range(first, first + int(keys.get("numprocs", 1))):
            process = keys.get("process_name", name) % {"program_name": name, "process_num": number}
            group, priority = ("g", group_priority) if name in grouped else (name, int(keys.get("priority", 999)))
            site.processes.append(Process(process, group, priority, keys, script))
    return site


def procfile(seed: int) -> Site:
    random = Random(seed)
    site = Site(at_run={"WORD": "one"})
    beginnings = ["", "", "exec ", "X=1 ", "env X=2 ", "cd work && ", "true; ", "command ", "eval ", "umask 077 && exec "]
    arguments = ["plain", "-p $PORT", "${PORT:-1}", "'two words'", '"$A $WORD"', "$B", "a\\ b", "--x=y", "wor*", "~", "$(echo x)", "a:b"]
    names = random.sample(["web", "worker", "clock", "a-b", "Z_9"], random.randint(2, 5))
    lines = [
        f"{name}:{random.choice(['', ' ', '  '])}{random.choice(beginnings)}@PROBE@ "
        f"{' '.join(some(random, arguments, 3))}{random.choice(['', '', ' # a comment', ' 2>&1'])}"
        for name in names
    ]
    site.files["Procfile"] = "\n".join(["# a comment", "", *lines]) + "\n"
    # These are the forms that foreman, whose rules the import follows, and honcho read alike.
    site.files[".env"] = "\n".join(some(random, ["A=1", 'B="x y"', "C='$d'", "PORT=7000", 'E="a\\nb"', "# F=1", "WORD=two"], 5)) + "\n"
    counts = {name: random.choice([1, 1, 2]) for name in names}
    site.formation = ",".join(f"{name}={count}" for name, count in counts.items())
    site.processes = [Process(f"{name}.{n + 1}", name, 0, {}, []) for name, count in counts.items() for n in range(count)]
    return site
