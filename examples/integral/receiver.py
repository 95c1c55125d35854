# mypy: disable-error-code="import-not-found", allow-untyped-decorators
"""Receives alerts with Comet. An alert is acknowledged once its job is in the queue, so it survives a machine
failure.

receiver.py PORT SEEN COMMAND

COMMAND gets the event on its standard input, as Comet's own `--cmd` does, which runs after the acknowledgement. SEEN is a directory with
a file for each alert that was taken; one that comes again is refused, as Comet does.
"""

import hashlib
import pathlib
import sys
from collections.abc import Generator

import comet
from comet.handler import SpawnCommand
from comet.icomet import IValidator
from comet.protocol import VOEventReceiverFactory
from comet.utility import xml_document
from comet.validator import CheckIVOID, CheckSchema
from twisted.internet import reactor
from twisted.internet.defer import Deferred, inlineCallbacks
from twisted.python import log
from zope.interface import implementer

SCHEMA = pathlib.Path(comet.__file__).parent / "schema" / "VOEvent-v2.0.xsd"


@implementer(IValidator)
class Queued:
    """The last validator. Comet acknowledges an alert only if all validators accept it."""

    def __init__(self, seen: str, command: str) -> None:
        self.seen = pathlib.Path(seen)
        self.seen.mkdir(parents=True, exist_ok=True)
        self.before = [CheckSchema(str(SCHEMA)), CheckIVOID()]
        self.put = SpawnCommand(command)

    @inlineCallbacks
    def __call__(self, event: xml_document) -> Generator[Deferred, None, None]:
        for check in self.before:
            yield check(event)
        taken = self.seen / hashlib.sha256(event.element.attrib["ivorn"].encode()).hexdigest()
        if taken.exists():
            raise ValueError("Previously seen by this broker")
        yield self.put(event)
        taken.touch()


def main() -> None:
    """Listens until the service is stopped."""
    port, seen, command = sys.argv[1:]
    log.startLogging(sys.stdout)
    factory = VOEventReceiverFactory("ivo://demo.example/receiver", validators=[Queued(seen, command)])
    factory.noisy = False
    reactor.listenTCP(int(port), factory)
    reactor.run()


if __name__ == "__main__":
    main()
