"""The few CORBA calls that supervising ACS needs, as GIOP 1.0 requests.

ACS's own bindings are not used, because they may exist only for Python 2 and take long to load for a health
check.
"""

from __future__ import annotations

import os
import socket
import struct
from dataclasses import dataclass

TIMEOUT = 2.5 * int(os.environ.get("ACS_STARTUP_TIMEOUT_MULTIPLIER", "2"))
# The manager's own handle, with which ACS's command-line tools call it without a login.
MANAGER_HANDLE = 0x05000000
HEADER_SIZE = 12
REPLY = 1
LOCATION_FORWARD = 3
# With a limit this high, the naming service returns its names at once, and creates no iterator.
ALL_NAMES = 100_000


class CallFailed(Exception):
    """The object cannot be reached, or has not returned a result."""


class Raised(CallFailed):
    """The server has responded with an exception."""

    def __init__(self, message: str, members: Reply) -> None:
        super().__init__(message)
        self.members = members

    def details(self) -> list[str]:
        """Returns the values in ACS's error trace, for an exception that has one."""
        trace = self.members
        values: list[str] = []
        has_entry = True
        while has_entry:
            _file, _line, _routine = trace.string(), trace.number(), trace.string()
            _host, _process, _thread, _time = trace.string(), trace.string(), trace.string(), trace.number(8)
            _source, _type, _code, _severity = trace.string(), trace.number(), trace.number(), trace.number()
            _description = trace.string()
            values += [(trace.string(), trace.string())[1] for _ in range(trace.number())]
            has_entry = trace.number() > 0
        return values


class MalformedRecord(CallFailed):
    """A file of the database is not valid."""


def encode(*values: int | str | bytes) -> bytes:
    """Encodes booleans, unsigned longs, strings and sequences of octets."""
    data = b""
    for value in values:
        if isinstance(value, bool):
            data += bytes([value])
            continue

        data += bytes(-len(data) % 4)
        if isinstance(value, int):
            data += struct.pack("<I", value)
        else:
            octets = os.fsencode(value) + b"\0" if isinstance(value, str) else value
            data += struct.pack("<I", len(octets)) + octets
    return data


@dataclass
class Reply:
    data: bytes
    is_little_endian: bool
    position: int = 0

    def take(self, size: int) -> bytes:
        self.position += size
        if self.position > len(self.data):
            raise CallFailed("the reply is incomplete")
        return self.data[self.position - size : self.position]

    def number(self, size: int = 4) -> int:
        self.take(-self.position % size)
        return int.from_bytes(self.take(size), "little" if self.is_little_endian else "big")

    def string(self) -> str:
        return os.fsdecode(self.take(self.number())[:-1])

    def numbers(self) -> list[int]:
        return [self.number() for _ in range(self.number())]

    def strings(self) -> list[str]:
        return [self.string() for _ in range(self.number())]

    def tagged_list(self) -> dict[int, bytes]:
        """Reads the service contexts of a reply, or the profiles of a reference."""
        pairs = [(self.number(), self.take(self.number())) for _ in range(self.number())]
        return dict(reversed(pairs))

    def reference(self) -> Object:
        self.string()  # This is the object's type.
        iiop = self.tagged_list().get(0)
        if not iiop:
            return NIL

        # The profile begins with its byte order and two bytes for its version.
        profile = Reply(iiop, iiop.startswith(b"\1"), position=3)
        return Object(profile.string(), profile.number(2), profile.take(profile.number()))


@dataclass
class Object:
    host: str
    port: int
    key: bytes

    def call(
        self,
        operation: str,
        *arguments: int | str | bytes,
        one_way: bool = False,
        timeout: float | None = TIMEOUT,
        forwards: int = 3,
    ) -> Reply:
        # The request has no service contexts, the ID 1, and no principal.
        body = encode(0, 1, not one_way, self.key, operation, b"", *arguments)
        what = f"cannot call {operation} at {self.host}:{self.port}"

        try:
            with socket.create_connection((self.host, self.port), TIMEOUT) as peer, peer.makefile("rb") as stream:
                peer.sendall(b"GIOP\1\0\1\0" + encode(body))
                if one_way:
                    return Reply(b"", True)
                peer.settimeout(timeout)
                header = stream.read(HEADER_SIZE)
                if len(header) < HEADER_SIZE or header[:4] != b"GIOP" or header[7] != REPLY:
                    raise CallFailed(f"{what}: no reply")
                reply = Reply(header, bool(header[6] & 1), position=8)
                reply.data += stream.read(reply.number())
        except OSError as error:
            raise CallFailed(f"{what}: {error}") from error

        reply.tagged_list()
        reply.number()  # This is the request's ID.
        status = reply.number()
        if status == LOCATION_FORWARD and forwards:
            return reply.reference().call(operation, *arguments, timeout=timeout, forwards=forwards - 1)
        if status != 0:
            raise Raised(f"{what}: {reply.string()}", reply)
        return reply

    def is_listening(self) -> bool:
        """Makes no call, and so does not wait for a server that is frozen."""
        try:
            with socket.create_connection((self.host, self.port), TIMEOUT):
                return True
        except OSError:
            return False

    def exists(self) -> bool:
        try:
            return not self.call("_non_existent").take(1)[0]
        except CallFailed:
            return False

    def is_gone(self) -> bool:
        """Returns whether the server has confirmed that it no longer has the object."""
        try:
            return self == NIL or bool(self.call("_non_existent").take(1)[0])
        except CallFailed as error:
            return "OBJECT_NOT_EXIST" in str(error)

    def responds(self, operation: str = "_non_existent") -> bool:
        try:
            self.call(operation)
        except CallFailed:
            return False
        return True


NIL = Object("", 0, b"")


@dataclass
class Login:
    handle: int
    object: Object
    components: list[int]


@dataclass
class Component:
    name: str
    handle: int
    container: str
    object: Object
    clients: list[int]


def base_port() -> int:
    return 3000 + 100 * int(os.environ.get("ACS_INSTANCE", "0"))


def local_address() -> str:
    return socket.gethostbyname(os.environ.get("ACS_HOST") or socket.gethostname().split(".")[0])


def manager() -> Object:
    reference = os.environ.get("MANAGER_REFERENCE") or f"corbaloc::{local_address()}:{base_port()}/Manager"
    *_, host, port = reference.split("/")[0].split(":")
    return Object(host.split("@")[-1], int(port), b"Manager")


def naming() -> Object:
    return Object(manager().host, manager().port + 1, b"NameService")


def database() -> Object:
    return Object(manager().host, manager().port + 12, b"CDB")


def read_record(path: str) -> Object | None:
    """Returns a record of the database, or None if there is no such record."""
    try:
        return database().call("get_DAO_Servant", path, timeout=4 * TIMEOUT).reference()
    except Raised as error:
        if "CDBXMLErrorEx" in str(error):
            details = ", ".join(" ".join(value.split()) for value in error.details() if value not in ("", path))
            raise MalformedRecord(f"the database cannot read {path}: {details}") from error
        if "CDBRecordDoesNotExistEx" in str(error):
            return None
        raise


def clear_database_cache() -> None:
    """Makes the database read its files again, and notify the manager, as cdbjDALClearCache does."""
    database().call("clear_cache_all", timeout=12 * TIMEOUT)


def names() -> list[tuple[str, str]]:
    """Returns the ID and the kind of each name at the top of the naming service."""
    reply = naming().call("list", ALL_NAMES)

    found = []
    for _ in range(reply.number()):
        found += [(reply.string(), reply.string()) for _ in range(reply.number())]
        reply.number()  # This is the type of the binding.
    return found


def resolve(name: str, kind: str = "") -> Object:
    return naming().call("resolve", 1, name, kind).reference()


def logins(pattern: str = "*") -> dict[str, Login]:
    """Returns the containers that are logged in at the manager, by name."""
    reply = manager().call("get_container_info", MANAGER_HANDLE, 0, pattern)

    found = {}
    for _ in range(reply.number()):
        name = reply.string()
        handle = reply.number()
        found[name] = Login(handle, reply.reference(), reply.numbers())
    return found


def read_components(reply: Reply) -> list[Component]:
    found = []
    for _ in range(reply.number()):
        _type, _code, reference, name = reply.string(), reply.string(), reply.reference(), reply.string()
        clients, _container, container = reply.numbers(), reply.number(), reply.string()
        handle, _access, _interfaces = reply.number(), reply.number(), reply.strings()
        found.append(Component(name, handle, container, reference, clients))
    return found


def running_components(container: Object) -> list[Component]:
    return read_components(container.call("get_component_info", 0))


def known_components(pattern: str = "*", active_only: bool = True) -> list[Component]:
    """Returns the manager's components, which include those of the database unless `active_only` is set."""
    return read_components(manager().call("get_component_info", MANAGER_HANDLE, 0, pattern, "*", active_only))


def request_component(name: str, timeout: float | None = TIMEOUT) -> None:
    """Makes the manager the owner of a component, unless that is dynamic and so cannot be requested by name."""
    if known_components(name, active_only=False):
        manager().call("get_component", MANAGER_HANDLE, name, True, timeout=timeout)


def release_component(name: str, timeout: float | None = 12 * TIMEOUT) -> None:
    """Makes the manager deactivate a component, even if it has clients."""
    manager().call("force_release_component", MANAGER_HANDLE, name, timeout=timeout)


def container_keys(name: str) -> dict[str, bytes]:
    """Returns the persistent object key that the ORB of each language gives to a container of this name."""
    own = os.fsencode(name)
    return {
        "cpp": b"\x14\x01\x0f\0NUP\0\0\0\x22\0\0\0\0\1\0\0\0RootPOA\0ServantManagerPOA\0\0\0\0\0\1\0\0\0" + own,
        "java": b"StandardImplName/ContainerPOA/" + own.replace(b"&", b"&&").replace(b"/", b"&%"),
        "py": b"\xffContainerPOA\0" + own,
    }
