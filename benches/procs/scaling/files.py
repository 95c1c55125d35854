"""Measures the commands that need no daemon."""

import shutil
from dataclasses import replace

from .cost import Cost, Costs, Runner
from .shapes import Tree


def generate(runner: Runner, *arguments: str) -> Cost:
    """Counts the generated files as output. Units that cannot express a tree refuse it with 78."""
    units = runner.home / "units"
    shutil.rmtree(units, ignore_errors=True)
    units.mkdir()
    cost = runner.run("units", "generate", runner.home / "site.toml", "-o", units, "--systemd", "252", *arguments, codes=(0, 78))
    return replace(cost, output_bytes=cost.output_bytes + sum(file.stat().st_size for file in units.rglob("*") if file.is_file()))


def measure(runner: Runner, tree: Tree) -> Costs:
    file = runner.home / "site.toml"
    file.write_text(tree.text)
    return {
        "check": runner.run("check", file),
        "plan": runner.run("plan", file),
        "plan --json": runner.run("plan", "--json", file),
        "plan --svg": runner.run("plan", "--svg", file),
        "plan PATH": runner.run("plan", file, tree.last),
        "simulate": runner.run("simulate", file),
        "simulate --fault": runner.run("simulate", file, "--fault", tree.first),
        "units generate": generate(runner),
        "units generate --mode native": generate(runner, "--mode", "native"),
        "units generate --plain": generate(runner, "--plain"),
    }


def imports(runner: Runner, size: int) -> Costs:
    """Each file describes `size` services, or has twenty times as many variables. An import with remarks exits with 1."""
    home, numbers = runner.home, range(size)
    variables = "".join(f"Environment=NAME{number}=value\n" for number in range(20 * size))
    (home / "many.service").write_text(f"[Service]\nExecStart=/bin/sleep 100000\n{variables}")
    (home / "supervisord.conf").write_text("".join(f"[program:s{number}]\ncommand=/bin/sleep 100000\n" for number in numbers))
    (home / "Procfile").write_text("".join(f"s{number}: sleep 100000\n" for number in numbers))
    (home / "crontab").write_text("".join(f"{number % 60} 3 * * * /bin/true {number}\n" for number in numbers))
    chain = "".join(f"  s{number}:\n    image: site\n    depends_on: [s{number - 1}]\n" for number in numbers[1:])
    (home / "compose.yaml").write_text(f"services:\n  s0:\n    image: site\n{chain}")
    units = home / "chain"
    units.mkdir(exist_ok=True)
    for number in numbers:
        needs = f"Requires=s{number - 1}.service\nAfter=s{number - 1}.service\n" if number else ""
        (units / f"s{number}.service").write_text(f"[Unit]\n{needs}[Service]\nExecStart=/bin/sleep 100000\n")

    codes = (0, 1)
    return {
        "units import, variables": runner.run("units", "import", home / "many.service", codes=codes),
        "units import, a chain": runner.run("units", "import", units, codes=codes),
        "units lint, a chain": runner.run("units", "lint", units, codes=codes),
        "import supervisord": runner.run("import", "supervisord", home / "supervisord.conf", codes=codes),
        "import procfile": runner.run("import", "procfile", home / "Procfile", codes=codes),
        "import crontab": runner.run("import", "crontab", home / "crontab", codes=codes),
        "import compose": runner.run("import", "compose", home / "compose.yaml", codes=codes),
    }
