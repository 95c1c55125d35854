"""A small shop: each request places an order, and the workers ship the orders. It uses psql, so it needs no database driver."""

import subprocess
import sys
import time
from collections.abc import Callable


def sql(statement: str) -> str:
    """Runs a statement and returns its result. Raises an exception if the database is down."""
    command = ["psql", "--no-psqlrc", "-qAt", "-c", statement]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def application(_environment: object, respond: Callable[[str, list[tuple[str, str]]], object]) -> list[bytes]:
    body = f"order {sql('INSERT INTO orders DEFAULT VALUES RETURNING id')}\n".encode()
    respond("200 OK", [("Content-Type", "text/plain"), ("Content-Length", str(len(body)))])
    return [body]


def migrate() -> None:
    sql("CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY, shipped boolean DEFAULT false)")


def work() -> None:
    print("waiting for orders")
    while True:
        for order in sql("UPDATE orders SET shipped = true WHERE NOT shipped RETURNING id").split():
            print(f"shipped order {order}")
        time.sleep(1)


if __name__ == "__main__":
    {"migrate": migrate, "work": work}[sys.argv[1]]()
