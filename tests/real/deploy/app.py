"""A web application, its migration and its worker. RELEASE selects the version, and its name says what is wrong with it."""

import os
import subprocess
import sys
import time
from collections.abc import Callable

RELEASE = os.environ["RELEASE"]


def sql(statement: str) -> str:
    """Runs a statement and returns its result. An error ends the process with PostgreSQL's message."""
    command = ["psql", "--no-psqlrc", "-qAt", "-c", statement]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def application(_environment: object, respond: Callable[[str, list[tuple[str, str]]], object]) -> list[bytes]:
    """Answers with the release of this process and the number of migrations, or fails if the release's own migration is missing."""
    migrations = sql("SELECT release FROM migrations").split()
    if RELEASE not in migrations:
        raise LookupError(f"{RELEASE} is served without its migration")
    body = f"{RELEASE} {len(migrations)}".encode()
    respond("200 OK", [("Content-Length", str(len(body)))])
    return [body]


def migrate() -> None:
    sql("CREATE TABLE IF NOT EXISTS migrations (release text)")
    if RELEASE == "bad-migration":
        sql("ALTER TABLE missing ADD COLUMN price int")
    while os.path.exists(f"{RELEASE}.slow"):
        print("rewriting a large table", flush=True)
        time.sleep(0.1)
    sql(f"INSERT INTO migrations VALUES ('{RELEASE}')")


def work() -> None:
    if RELEASE == "bad-worker":
        sys.exit("the queue has no such job type")
    sql("SELECT count(*) FROM migrations")
    print("working", flush=True)
    time.sleep(3600)


if __name__ == "__main__":
    {"migrate": migrate, "work": work}[sys.argv[1]]()
elif RELEASE == "bad-web":
    raise ImportError("no module named payments")
elif RELEASE == "hanging-web":
    time.sleep(3600)
