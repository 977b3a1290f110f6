"""
A member in a process of its own, which a test controls over XML-RPC on loopback.

Its arguments are the port for that, and the member's options as JSON.
"""

import gc
import json
import logging
import sys
from dataclasses import dataclass, field
from datetime import datetime
from socketserver import ThreadingMixIn
from typing import NewType
from xmlrpc.server import SimpleXMLRPCServer
from zoneinfo import ZoneInfo

import hraftd.replicated
from hraftd.replicated import Failed, Member, OutcomeUnknown, command


@dataclass
class Record:
    number: int
    name: str


#: Releases up to 0.5.0 do not split this container into parts.
Shelf = NewType("Shelf", dict[str, Record])


@dataclass
class Archive:
    tags: list[str] = field(default_factory=list)
    records: list[Record] = field(default_factory=list)
    shelf: Shelf = field(default_factory=dict)

    @command
    def append(self, tag: str) -> int:
        self.tags.append(tag)
        return len(self.tags)

    @command
    def add_records(self, records: list[Record]) -> int:
        self.records += records
        return len(self.records)

    @command
    def shelve(self, records: list[Record]) -> int:
        self.shelf.update({record.name: record for record in records})
        return len(self.shelf)


def archive_with_query():
    """Return a subclass that accepts remote calls, which release 0.4.0 lacks."""

    @dataclass
    class PublicArchive(Archive):
        moments: list[datetime] = field(default_factory=list)

        @command
        def add_moment(self, moment: datetime) -> None:
            self.moments.append(moment)

        @hraftd.replicated.query
        def size(self) -> int:
            return len(self.tags)

    return PublicArchive


def numbered(start, count):
    return (Record(number, f"r{number}") for number in range(start, start + count))


class Controls:
    """The methods that a test can call. Each returns an outcome and a value."""

    def __init__(self, member, cls):
        self._member, self._class = member, cls

    def _dispatch(self, name, arguments):
        try:
            return "answered", getattr(self, name)(*arguments)
        except Failed as error:
            return "failed", str(error)
        except OutcomeUnknown as error:
            return "unknown", str(error)

    def version(self):
        return hraftd.__version__

    def append(self, tag):
        return self._member.call(Archive.append, tag)

    def count_tags(self):
        return self._member.read(lambda archive: len(archive.tags))

    def tags(self):
        return self._member.read(lambda archive: archive.tags)

    def add_records(self, start, count):
        return self._member.call(Archive.add_records, list(numbered(start, count)))

    def sample_records(self, step):
        """Return the number of records, and an evenly spaced sample of them."""
        return self._member.read(lambda it: (len(it.records), it.records[::step]))

    def shelve(self, count):
        return self._member.call(Archive.shelve, list(numbered(0, count)))

    def has_shelved(self, count):
        expected = {record.name: record for record in numbered(0, count)}
        return self._member.read(lambda archive: archive.shelf == expected)

    def add_moment(self, zone):
        """Store a datetime with a fold; return whether it kept its fold and zone."""
        moment = datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo(zone), fold=1)
        self._member.call(self._class.add_moment, moment)
        return self.moments()[-1] == repr(moment)

    def moments(self):
        return self._member.read(lambda archive: [*map(repr, archive.moments)])

    def disable_gc(self):
        gc.disable()
        return True

    def request_checkpoint(self):
        """
        Request a checkpoint now, not in a minute; return the position it
        will cover.
        """
        self._member._service._sender.wants_checkpoint = True
        return self._journal().end

    def checkpoint_position(self):
        return self._journal().start

    def _journal(self):
        node = self._member._node
        # This also runs with releases up to 0.7.0, where it has another name.
        return (
            node.gateway if hasattr(node, "gateway") else node.requests
        ).store.journal


class Server(ThreadingMixIn, SimpleXMLRPCServer):
    daemon_threads = True


def main(port, options):
    logging.basicConfig(level="INFO", format="%(asctime)s %(levelname)s %(message)s")
    options = json.loads(options)
    cls = archive_with_query() if options.pop("remote_calls", False) else Archive
    with (
        Member(cls, **options) as member,
        Server(("127.0.0.1", int(port)), logRequests=False) as server,
    ):
        server.register_instance(Controls(member, cls))
        server.serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
