"""The containers of one ACS instance on this host, and the files that describe them."""

from __future__ import annotations

import fcntl
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from acs_calls import (
    MANAGER_HANDLE,
    TIMEOUT,
    CallFailed,
    Component,
    Object,
    Raised,
    container_keys,
    known_components,
    local_address,
    logins,
    manager,
    names,
    release_component,
    request_component,
    resolve,
    running_components,
)
from acs_cleanups import Clients, report, run_cleanups

# The argument of a container's `shutdown` that makes it exit with 0.
EXIT = 2 << 8
# The name of a notification service's monitor. Unlike the factory, it has a new reference after each start.
MONITOR = re.compile("MC_(.*)NotifyEventChannelFactory")
MULTIPLIER = int(os.environ.get("ACS_STARTUP_TIMEOUT_MULTIPLIER", "2"))
# The seconds that a container takes to log in again. Java and Python containers first sleep for 10 s.
LOGIN_TIME = float(os.environ.get("ACS_LOGIN_TIME", 12 + 2 * MULTIPLIER))
# The seconds that a C++ container has to exit by itself after its last cleanup.
EXIT_TIME = 1


def instance_directory() -> Path:
    return Path(os.environ["ACS_TMP"], f"ACS_INSTANCE.{os.environ.get('ACS_INSTANCE', '0')}")


def record_file(child_id: str) -> Path:
    return instance_directory() / "containers" / child_id / "record.json"


def releases_file(name: str) -> Path:
    """The file lists the components that an operator has released in this run of the container."""
    return instance_directory() / "containers" / name.replace("/", ":") / "released"


def released_components(name: str) -> list[str]:
    try:
        return releases_file(name).read_text().splitlines()
    except FileNotFoundError:
        return []


def exited_containers() -> dict[str, Path]:
    """Returns the containers that have exited with 0 although the tree did not stop them, each with the file that says so."""
    found = {}
    for file in instance_directory().glob("containers/*/exited"):
        with suppress(FileNotFoundError):
            found[file.read_text()] = file
    return found


def pid_file(name: str) -> Path:
    return instance_directory() / "pids" / f"{name.replace('/', ':')}_PID"


def age(stamp: Path) -> float | None:
    try:
        return abs(time.time() - stamp.stat().st_mtime)
    except FileNotFoundError:
        return None


def remove(*files: Path) -> None:
    for file in files:
        with suppress(FileNotFoundError):
            file.unlink()


def server_pid(launchers: Path, port: int) -> int:
    """Returns the process that has the TCP port. It can be several levels below the launcher in the PID file."""
    tables = [table for table in Path("/proc/net").glob("tcp*") if table.name in ("tcp", "tcp6")]
    rows = [line.split() for table in tables for line in table.read_text().splitlines()]
    sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")}

    family = launchers.read_text().split()
    while family:
        pid = family.pop()
        # The file can also list launchers that have exited.
        with suppress(FileNotFoundError, PermissionError):
            if any(Path(os.path.realpath(fd)).name in sockets for fd in Path(f"/proc/{pid}/fd").iterdir()):
                return int(pid)
        family += subprocess.run(["pgrep", "-P", pid], capture_output=True, text=True, check=False).stdout.split()
    raise ProcessLookupError(f"no process in {launchers} has the port {port}")


def has_exited(pid: int) -> bool:
    return not Path(f"/proc/{pid}").exists()


def shared_components(running: list[Component], known: list[Component]) -> list[str]:
    """Returns the components that have a client outside their container, which could request them again after a release.

    Those that only other components hold are left out. If these stop too, the manager deactivates them at any moment.
    """
    insiders = {MANAGER_HANDLE, *(it.handle for it in running)}
    components = {it.handle for it in known}
    own = [it for it in known if it.handle in insiders]
    return [it.name for it in own if not insiders.issuperset(it.clients) and not components.issuperset(it.clients)]


def has_manager(restart_with: Collection[str]) -> bool:
    """The import renames the manager's child to `acs-manager` if a container is called `manager`."""
    return any(child_id.split("-")[-1] == "manager" for child_id in restart_with)


@dataclass
class Container:
    id: str
    name: str
    language: str
    host: str
    port: int

    def __post_init__(self) -> None:
        self.object = Object(self.host, self.port, container_keys(self.name)[self.language])
        self.pid_file = pid_file(self.name)

        self.record = record_file(self.id)
        self.directory = self.record.parent
        # These files are as old as the time since the container was missed, and since it was told to log in.
        self.missed = self.directory / "missed"
        self.asked = self.directory / "asked"
        # This file has the handle of the last login at which the manager knew all components.
        self.adopted = self.directory / "adopted"
        # This file has the monitors of the notification services from before the container's start.
        self.monitors = self.directory / "monitors.json"
        # This file exists once the container has become ready, and has the components that the manager owned then.
        self.ready = self.directory / "ready"
        # These files exist once the tree has begun to stop the container, and once it is killed after its cleanup.
        self.stopping = self.directory / "stopping"
        self.cleaned_up = self.directory / "cleaned-up"
        # This file has the container's name once it has exited with 0, although the tree did not stop it.
        self.exited = self.directory / "exited"
        # This file lists the components that are released only after the exit.
        self.shared = self.directory / "shared"
        # This file has the clients of each component when the container became ready, for a stop without that manager.
        self.clients = self.directory / "clients.json"

    @staticmethod
    def load(child_id: str) -> Container:
        return Container(child_id, *json.loads(record_file(child_id).read_text()))

    def forget_last_run(self) -> None:
        """The monitors stay until they are replaced. Without them, `acs-components` would check a starting container."""
        self.directory.mkdir(parents=True, exist_ok=True)
        remove(self.missed, self.asked, self.adopted, self.ready, self.stopping, self.cleaned_up)
        remove(self.shared, self.clients, self.exited, releases_file(self.name))

    def save(self) -> None:
        self.forget_last_run()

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

    def note_ready(self) -> None:
        known: list[Component] = []
        with suppress(CallFailed):
            known = known_components()
        self.clients.write_text(json.dumps({it.handle: it.clients for it in known}))

        # The manager does not own a component that it has reactivated for a client, and deactivates it with that client.
        owned = [it.name for it in known if it.container == self.name and MANAGER_HANDLE in it.clients]
        draft = self.ready.with_suffix(".new")
        draft.write_text(json.dumps(owned))
        draft.replace(self.ready)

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

            for component in running_components(self.object):
                try:
                    if component.handle not in login.components:
                        request_component(component.name)
                except Raised:
                    refused.append(component.name)
            if not refused:
                self.adopted.write_text(str(login.handle))
        return refused

    def note_monitors(self) -> None:
        found = {}
        with suppress(CallFailed):
            for name in (name for name, _ in names() if MONITOR.fullmatch(name)):
                monitor = resolve(name)
                found[name] = [monitor.host, monitor.port, monitor.key.hex()]
        self.monitors.write_text(json.dumps(found))

    def noted_monitors(self) -> dict[str, Object]:
        try:
            noted = json.loads(self.monitors.read_text())
        except (FileNotFoundError, ValueError):
            return {}
        return {name: Object(host, port, bytes.fromhex(key)) for name, (host, port, key) in noted.items()}

    def reason_to_restart(self, restart_with: Collection[str]) -> str | None:
        """Finds the replacements that the tree has missed, as a probe from another host can."""
        with suppress(CallFailed):
            if has_manager(restart_with):
                login = logins(self.name).get(self.name)
                if not login:
                    return f"not logged in at the manager: {self.name}"
                if not self.adopted.exists():
                    self.adopted.write_text(str(login.handle))
                if self.adopted.read_text() != str(login.handle):
                    return f"{self.name} has logged in again, so its components may have lost their handles"

            for name, monitor in self.noted_monitors().items():
                child_id = MONITOR.sub(r"notify-\1", name).lower().rstrip("-")
                if {child_id, f"acs-{child_id}"} & set(restart_with) and resolve(name) != monitor:
                    return f"{child_id} has been replaced, so {self.name} has lost its event channels"
        return None

    def has_lost_archive(self) -> bool:
        """Returns whether the archive's notification service is gone since the container's start."""
        return not all(monitor.exists() for name, monitor in self.noted_monitors().items() if "Archive" in name)

    def noted_clients(self) -> Clients:
        try:
            return {int(handle): clients for handle, clients in json.loads(self.clients.read_text()).items()}
        except (FileNotFoundError, ValueError):
            return {}

    def components_to_clean_up(self) -> list[Component]:
        """A Java container lists its components in the order of its own shutdown, which it has from the manager."""
        running = running_components(self.object)
        return running if self.language == "java" else sorted(running, key=lambda it: it.handle, reverse=True)

    def clean_up_components(self, pid: int, known: list[Component]) -> list[Component]:
        """Returns the components whose cleanup the container's exit has prevented.

        The manager deactivates those that it has in `known`, or it would activate them all again in the next run. It
        gets one request for each, and none once the process has exited. With maciContainerShutdown, it would go on
        after the container was killed, and deliver the remaining messages to the next one on this port.
        """
        # The container is queried too, because a release would wait for an activation that has not returned.
        running = self.components_to_clean_up()
        shared = shared_components(running, known)
        if shared:
            self.shared.write_text("\n".join(shared))
        # While the manager takes a shared component for active, no request makes it initialize that component again.
        releasable = {it.name for it in known if it.container == self.name}.difference(shared)

        def clean_up(component: Component) -> None:
            if component.name in releasable:
                try:
                    release_component(component.name, timeout=None)
                    return
                except Raised as error:
                    report(f"the manager cannot release {component.name}: {error}")
                except CallFailed:
                    # Each call to a host without power takes a whole timeout.
                    releasable.clear()
            self.deactivate(component)

        clients = {it.handle: it.clients for it in known} or self.noted_clients()
        return run_cleanups(running, clients, clean_up, lambda: has_exited(pid) or not self.object.is_listening())

    def release_shared_components(self) -> None:
        """After the logout, a release sends no message to this container, and no client can undo it."""
        if not self.shared.exists() or self.is_logged_in() is not False:
            return

        # A hook that times out could keep a failover group on this host.
        deadline = time.monotonic() + TIMEOUT
        for name in self.shared.read_text().splitlines():
            if time.monotonic() >= deadline:
                return
            with suppress(CallFailed):
                release_component(name, timeout=TIMEOUT)

    def deactivate(self, component: Component) -> None:
        """Deactivates a component without the manager."""
        try:
            self.object.call("deactivate_component", component.handle, timeout=None)
        except CallFailed as error:
            report(f"the cleanup of {component.name} has failed: {error}")

    def ask_to_stop(self, pid: int) -> list[Component]:
        """Makes the container clean up and exit. `pid` is the container or a launcher that forwards signals to it.

        Returns the components that have lost their cleanup, because the container has crashed meanwhile.
        """
        self.stopping.touch()
        # woodward wakes only the launcher of a suspended container.
        with suppress(OSError):
            os.kill(server_pid(self.pid_file, self.port), signal.SIGCONT)

        # Each call to a host without power takes a whole timeout, so only this one is made.
        known: list[Component] = []
        if self.is_logged_in():
            with suppress(CallFailed):
                known = known_components()

        # A container's own shutdown blocks at the first cleanup that hangs. A C++ or Python container also gives up at
        # the first that fails, as a consumer's does without its channel. Before any cleanup, a C++ container calls its
        # manager and waits for every activation.
        with suppress(CallFailed):
            lost = self.clean_up_components(pid, known)
            # The manager can have activated a component meanwhile, or have failed to reach the container.
            if known and not lost and self.language != "java":
                lost = self.clean_up_components(pid, [])
            if lost:
                return lost

        if not has_exited(pid):
            self.ask_to_exit(pid)
        return []

    def ask_to_exit(self, pid: int) -> None:
        with suppress(ProcessLookupError):
            if self.language == "py":
                # Unlike `shutdown`, this also cleans up a component that has been activated meanwhile.
                os.kill(pid, signal.SIGINT)
            elif self.object.is_listening():
                self.object.call("shutdown", EXIT, one_way=True)
            else:
                # The container is still starting or is already exiting, so this is no reason to fail the stop.
                os.kill(pid, signal.SIGTERM)

    def kill_after_cleanup(self) -> None:
        """Waits until a C++ container hangs at the end of its shutdown, and kills it.

        The shutdown ends with a call to the archive channel. If that channel is gone, the container stays in its
        event loop and ignores SIGTERM. It does not list its components during a shutdown, so they are noted before.
        """
        while not self.ready.exists():
            time.sleep(0.5)
        pid = server_pid(self.pid_file, self.port)
        components: list[Component] = []
        with suppress(CallFailed):
            components = running_components(self.object)

        # The container lists its components without a lock, so it is not polled without need.
        while not self.has_lost_archive():
            time.sleep(2)

        while True:
            try:
                components = running_components(self.object)
            except Raised as error:
                if "BAD_OPERATION" in str(error):
                    return
                if all(component.object.is_gone() for component in components):
                    break
            except CallFailed:
                pass
            time.sleep(0.5)

        time.sleep(EXIT_TIME)
        print(f"killing {self.name}, which has cleaned up but cannot exit without its archive channel", flush=True)
        self.cleaned_up.touch()
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def wait_for_logins(containers: list[Container], seconds: float) -> list[Container]:
    """Returns the containers that are still logged out after this time."""
    deadline = time.monotonic() + seconds
    while True:
        containers = [container for container in containers if container.is_logged_in() is False]
        if not containers or time.monotonic() >= deadline:
            return containers
        time.sleep(0.5)


def restore_logins(containers: list[Container], waited: float = 0) -> None:
    # After an orderly restart of the manager, the containers are already logging in and must be left alone.
    missing = wait_for_logins(containers, LOGIN_TIME - waited)
    for container in missing:
        container.ask_to_log_in()

    missing = wait_for_logins(missing, LOGIN_TIME)
    if missing:
        sys.exit(f"not logged in at the manager: {', '.join(container.name for container in missing)}")


def restore_components(containers: list[Container]) -> None:
    refused = [name for container in containers for name in container.restore_components()]
    if refused:
        sys.exit(f"the manager cannot adopt these running components: {', '.join(refused)}")


def supervised() -> list[Container]:
    """Returns the containers that the tree is running."""
    found = []
    for record in sorted(instance_directory().glob("containers/*/record.json")):
        # A power cut can leave a record without its contents. The container's next start replaces it.
        with suppress(FileNotFoundError, ValueError):
            found.append(Container.load(record.parent.name))
    return found


def listed_ports() -> dict[str, int]:
    """Returns the ports of the containers that acsStartContainer or the container daemon has ever started."""
    ports = instance_directory() / "USED_CONTAINER_PORTS"
    lines = ports.read_text().splitlines() if ports.exists() else []
    known = {container.name for container in supervised()}

    rows = [line.split() for line in lines if len(line.split()) == 3]
    return {name: int(port) for name, port, host in rows if name not in known and host == local_address()}


def identify(name: str, port: int) -> Container | None:
    """Returns the container that responds at this port, with the language that its object key shows."""
    for language in container_keys(name):
        container = Container(name.replace("/", ":"), name, language, local_address(), port)
        try:
            container.object.call("_get_name")
        except Raised:
            continue
        except CallFailed:
            return None
        container.directory.mkdir(parents=True, exist_ok=True)
        return container
    return None


def unsupervised() -> list[Container]:
    """Returns the running containers that acsStartContainer or the container daemon has started."""
    found = [identify(name, port) for name, port in listed_ports().items()]
    return [container for container in found if container]
