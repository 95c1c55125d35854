# mypy: disable-error-code="import-not-found", allow-untyped-decorators
"""Receives alerts with Comet, and acknowledges an alert only once it is on disk in STATE/pending.

receiver.py PORT STATE

Comet's own `--cmd` cannot do that, because it runs after the acknowledgement.
"""

import pathlib
import sys
from collections.abc import Generator

import comet
import spool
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

    def __init__(self, state: str) -> None:
        self.state = pathlib.Path(state)
        self.before = [CheckSchema(str(SCHEMA)), CheckIVOID()]

    @inlineCallbacks
    def __call__(self, event: xml_document) -> Generator[Deferred, None, None]:
        for check in self.before:
            yield check(event)
        # A repeated alert is acknowledged again. A worker deletes it if it has a result.
        with spool.create(self.state, "pending", spool.name_of(event.element.attrib["ivorn"], event.raw_bytes)) as file:
            file.write(event.raw_bytes)


def main() -> None:
    """Listens until the service is stopped."""
    port, state = sys.argv[1:]
    log.startLogging(sys.stdout)
    factory = VOEventReceiverFactory("ivo://demo.example/receiver", validators=[Queued(state)])
    factory.noisy = False
    reactor.listenTCP(int(port), factory)
    reactor.run()


if __name__ == "__main__":
    main()
