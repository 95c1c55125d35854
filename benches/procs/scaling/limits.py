"""Measures how quickly input past a limit is refused."""

from .cost import Costs, Runner

MIB = 1 << 20
HEAD = 'id = "site"\n'
SERVICE = '[[child]]\nid = "s"\ncommand = "true"\n'


def numbered(line: str, count: int) -> str:
    return "".join(line.replace("#", str(number)) for number in range(count))


def measure(runner: Runner) -> Costs:
    doubled = "".join(f'v{number + 1} = "${{v{number}}}${{v{number}}}"\n' for number in range(40))
    aliases = "".join(f"x-{number + 1}: &a{number + 1} [*a{number}, *a{number}]\n" for number in range(40))
    trees = {
        "file size": HEAD + "# a comment\n" * (2 * MIB),
        "children": HEAD + numbered('[[child]]\nid = "s#"\ncommand = "true"\n', 100_001),
        "children of each": HEAD + '[[child]]\nid = "s${n}"\neach.n = 100001\ncommand = "true"\n',
        "unknown keys": HEAD + numbered("k#=1\n", 1_300_000),
        "TOML commas": HEAD + "x = [" + "1," * 4_000_001 + "]\n",
        "TOML nesting": HEAD + "x = " + "[" * MIB,
        "value size": HEAD + f'[vars]\nv0 = "text"\n{doubled}' + SERVICE + 'description = "${v40}"\n',
        "paths per key": HEAD + SERVICE + "directories = [" + numbered('"d#",', 500_001) + "]\n",
        "inherited values": HEAD + "[defaults]\ndirectories = [" + numbered('"d#",', 10_000) + ']\n[[child]]\nid = "s${n}"\neach.n = 2000\ncommand = "true"\n',
    }
    others = {
        "unit file lines": (["units", "import"], "s.service", "[Service]\n" + numbered("Environment=N#=1\n", 100_001)),
        "YAML nodes": (["import", "compose"], "compose.yaml", "x: [" + "1," * 500_001 + "]\n"),
        "YAML aliases": (["import", "compose"], "compose.yaml", f"x-0: &a0 [1]\n{aliases}"),
        "programs": (["import", "supervisord"], "supervisord.conf", numbered("[program:s#]\ncommand=true\n", 100_001)),
        "numprocs": (["import", "supervisord"], "supervisord.conf", "[program:s]\ncommand=true\nprocess_name=s%(process_num)d\nnumprocs=100001\n"),
        "Procfile lines": (["import", "procfile"], "Procfile", numbered("s#: true\n", 100_001)),
    }

    costs = {}
    for name, (command, file, text) in ({name: (["check"], "site.toml", text) for name, text in trees.items()} | others).items():
        (runner.home / file).write_text(text)
        costs[name] = runner.run(*command, runner.home / file, codes=(65, 78))
    return costs
