"""The containers of one ACS instance on this host, and the files that describe them."""

from __future__ import annotations

import fcntl
import json
import os
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from acs_calls import (
    CallFailed,
    Object,
    Raised,
    components,
    container_keys,
    local_address,
    logins,
    manager,
    request_component,
)

MULTIPLIER = int(os.environ.get("ACS_STARTUP_TIMEOUT_MULTIPLIER", "2"))
# The seconds that a container takes to log in again. Java and Python containers first sleep for 10 s.
LOGIN_TIME = float(os.environ.get("ACS_LOGIN_TIME", 12 + 2 * MULTIPLIER))


def instance_directory() -> Path:
    return Path(os.environ["ACS_TMP"], f"ACS_INSTANCE.{os.environ.get('ACS_INSTANCE', '0')}")


def record_file(child_id: str) -> Path:
    return instance_directory() / "containers" / child_id / "record.json"


def age(stamp: Path) -> float | None:
    try:
        return abs(time.time() - stamp.stat().st_mtime)
    except FileNotFoundError:
        return None


def remove(*files: Path) -> None:
    for file in files:
        with suppress(FileNotFoundError):
            file.unlink()


@dataclass
class Container:
    id: str
    name: str
    language: str
    host: str
    port: int

    def __post_init__(self) -> None:
        self.object = Object(self.host, self.port, container_keys(self.name)[self.language])
        self.pid_file = instance_directory() / "pids" / f"{self.name.replace('/', ':')}_PID"

        self.record = record_file(self.id)
        self.directory = self.record.parent
        # These files are as old as the time since the container was missed, and since it was told to log in.
        self.missed = self.directory / "missed"
        self.asked = self.directory / "asked"
        # This file has the handle of the last login at which the manager knew all components.
        self.adopted = self.directory / "adopted"

    @staticmethod
    def load(child_id: str) -> Container:
        return Container(child_id, *json.loads(record_file(child_id).read_text()))

    def save(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        remove(self.missed, self.asked, self.adopted)

        draft = self.record.with_suffix(".new")
        draft.write_text(json.dumps([self.name, self.language, self.host, self.port]))
        draft.replace(self.record)

    def list_port(self) -> None:
        """Enters the container in the file that acsStatus, acsList and acsStartContainer read."""
        place = f" {self.port} {self.host}\n"
        with open(instance_directory() / "USED_CONTAINER_PORTS", "a+") as ports:
            fcntl.lockf(ports, fcntl.LOCK_EX)
            ports.seek(0)
            others = [line for line in ports if not line.startswith(self.name + " ") and not line.endswith(place)]
            ports.truncate(0)
            ports.writelines([*others, self.name + place])

    def is_logged_in(self) -> bool | None:
        """Returns None if the manager cannot be queried, which is not the container's fault."""
        try:
            if self.name not in logins(self.name):
                return False
        except CallFailed:
            remove(self.missed)
            return None

        remove(self.missed, self.asked)
        return True

    def ask_to_log_in(self) -> None:
        """Calls `disconnect`, but not twice for one login, because a Python container would then exit."""
        with open(self.directory / "lock", "w") as lock:
            fcntl.lockf(lock, fcntl.LOCK_EX)
            since = age(self.asked)
            if since is not None and since < 2 * LOGIN_TIME:
                return

            print(f"asking {self.name} to log in at the manager on {manager().host}", flush=True)
            self.object.call("disconnect", one_way=True)
            self.asked.touch()

    def note_first_login(self) -> None:
        with suppress(CallFailed, KeyError):
            self.adopted.write_text(str(logins(self.name)[self.name].handle))

    def restore_components(self) -> list[str]:
        """Makes the manager adopt the running components after a new login. Returns those that it refuses.

        The manager itself adopts only startup components, and loses one if its handle is in use at that moment.
        Between logins nothing is requested, because that could revive a component that is being released.
        """
        refused: list[str] = []
        with suppress(CallFailed):
            login = logins(self.name).get(self.name)
            if not login or (self.adopted.exists() and self.adopted.read_text() == str(login.handle)):
                return []

            for handle, name in components(self.object).items():
                try:
                    if handle not in login.components:
                        request_component(name)
                except Raised:
                    refused.append(name)
            if not refused:
                self.adopted.write_text(str(login.handle))
        return refused


def supervised() -> list[Container]:
    """Returns the containers that the tree is running."""
    found = []
    for record in sorted(instance_directory().glob("containers/*/record.json")):
        # A power cut can leave a record without its contents. The container's next start replaces it.
        with suppress(FileNotFoundError, ValueError):
            found.append(Container.load(record.parent.name))
    return found


def unsupervised() -> list[Container]:
    """Returns the running containers that acsStartContainer or the container daemon has started."""
    ports = instance_directory() / "USED_CONTAINER_PORTS"
    lines = ports.read_text().splitlines() if ports.exists() else []
    known = {container.name for container in supervised()}

    found = []
    for name, port, host in (line.split() for line in lines if len(line.split()) == 3):
        if name in known or host != local_address():
            continue
        for language in container_keys(name):
            container = Container(name.replace("/", ":"), name, language, host, int(port))
            if container.object.responds("_get_name"):
                container.directory.mkdir(parents=True, exist_ok=True)
                found.append(container)
                break
    return found
