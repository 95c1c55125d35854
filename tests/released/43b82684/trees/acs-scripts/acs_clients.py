"""The clients of the acceptance script: one that logs in at the manager, and an event supplier with its consumer."""

from __future__ import annotations

import os
import socketserver
import struct
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from acs_calls import (
    HEADER_SIZE,
    REPLY,
    TIMEOUT,
    CallFailed,
    Object,
    Reply,
    encode,
    local_address,
    manager,
    names,
    resolve,
)

REQUEST, LOCATE_REQUEST, LOCATE_REPLY = 0, 3, 4
OBJECT_HERE = 1
# The type code of an unsigned long in a value of the type `any`.
TK_ULONG = 5
RESULTS = {
    "_get_name": encode("acs-acceptance"),
    # This is an ordinary Python client that recovers nothing. Padding and two 64-bit zeros follow.
    "authenticate": encode("C", 0, 2, False) + bytes(7 + 16),
    "ping": encode(True),
    "_non_existent": encode(False),
}


class Callbacks(socketserver.ThreadingTCPServer):
    """A CORBA object that ACS can call back. Its reference has the version 1.0, so requests have that too."""

    daemon_threads = True

    def __init__(self, type_id: str) -> None:
        super().__init__((local_address(), 0), Connection)
        self.type_id = type_id
        self.has_event = threading.Event()

    def reference(self) -> tuple[int | str | bytes, ...]:
        profile = b"\1\1\0\0" + encode(local_address())
        profile += bytes(len(profile) % 2) + struct.pack("<H", self.server_address[1])
        profile += bytes(-len(profile) % 4) + encode(os.urandom(8))
        return self.type_id, 1, 0, profile

    def respond(self, request: Reply) -> bytes | None:
        request.tagged_list()
        request_id, wants_reply = request.number(), request.take(1)[0]
        _key, operation, _principal = request.take(request.number()), request.string(), request.take(request.number())

        if operation == "push":
            self.has_event.set()
        result = encode(request.string() == self.type_id) if operation == "_is_a" else RESULTS.get(operation, b"")
        return encode(0, request_id, 0) + result if wants_reply else None


class Connection(socketserver.StreamRequestHandler):
    server: Callbacks

    def handle(self) -> None:
        with suppress(OSError, CallFailed):
            while True:
                header = self.rfile.read(HEADER_SIZE)
                if len(header) < HEADER_SIZE or header[7] not in (REQUEST, LOCATE_REQUEST):
                    return
                request = Reply(header, bool(header[6] & 1), position=8)
                request.data += self.rfile.read(request.number())

                if header[7] == LOCATE_REQUEST:
                    self.send(LOCATE_REPLY, encode(request.number(), OBJECT_HERE))
                else:
                    self.send(REPLY, self.server.respond(request))

    def send(self, kind: int, body: bytes | None) -> None:
        if body is not None:
            self.wfile.write(b"GIOP\1\0\1" + bytes([kind]) + encode(body))


@contextmanager
def serving(type_id: str) -> Iterator[Callbacks]:
    with Callbacks(type_id) as callbacks:
        threading.Thread(target=callbacks.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield callbacks
        finally:
            callbacks.shutdown()


def look_up(components: list[str]) -> dict[str, Object | None]:
    """Logs in as a new client, and gets each component by its name. It activates none, which would hide a loss."""
    found: dict[str, Object | None] = dict.fromkeys(components)
    with serving("IDL:ijs.si/maci/Client:1.0") as client:
        handle = manager().call("login", *client.reference()).number()
        for name in components:
            with suppress(CallFailed):
                found[name] = manager().call("get_component_non_sticky", handle, name).reference()
        manager().call("logout", handle)
    return found


def carries_an_event(factory: str) -> bool:
    """Sends one event from a supplier to a consumer, through a new channel of this notification service."""
    channel = resolve(factory).call("create_channel", 0, 0).reference()
    with serving("IDL:omg.org/CosEventComm/PushConsumer:1.0") as consumer:
        outlet = channel.call("for_consumers").reference().call("obtain_push_supplier").reference()
        outlet.call("connect_push_consumer", *consumer.reference())

        inlet = channel.call("for_suppliers").reference().call("obtain_push_consumer").reference()
        inlet.call("connect_push_supplier", "", 0)
        inlet.call("push", TK_ULONG, 1)

        has_arrived = consumer.has_event.wait(TIMEOUT)
        channel.call("destroy")
    return has_arrived


def channels_with_consumers() -> set[str]:
    def has_consumers(channel: Object) -> bool:
        ids = channel.call("get_all_consumeradmins").numbers()
        admins = [channel.call("get_consumeradmin", admin_id).reference() for admin_id in ids]
        return any(admin.call("_get_push_suppliers").numbers() for admin in admins)

    found = set()
    for name, kind in names():
        with suppress(CallFailed):
            if kind == "channels" and has_consumers(resolve(name, kind)):
                found.add(name)
    return found
