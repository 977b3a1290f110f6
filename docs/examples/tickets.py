"""
A web application that sells numbered tickets, with any number of gunicorn workers.

Three members keep the object. Run each with its own id and ports::

    export MEMBERS=localhost:11000,localhost:11001,localhost:11002
    python tickets.py a localhost:11000 localhost:12000

The workers are not members, and only call them::

    gunicorn tickets:app --workers 4 --preload

    curl -X POST localhost:8000/ada
    curl localhost:8000/ada
"""

import json
import os
import signal
import sys
from collections.abc import Iterable
from dataclasses import dataclass, field
from wsgiref.types import StartResponse, WSGIEnvironment

from hraftd.replicated import Failed, Member, OutcomeUnknown, Remote, command, query

MEMBERS = os.environ["MEMBERS"]
SEATS = 100_000


class SoldOut(Exception):
    pass


@dataclass
class Tickets:
    buyers: list[str] = field(default_factory=list)

    @command
    def sell(self, buyer: str) -> int:
        """Return the number of a new ticket. Running this twice would sell two."""
        if len(self.buyers) >= SEATS:
            raise SoldOut
        self.buyers.append(buyer)
        return len(self.buyers)

    @query
    def owned_by(self, buyer: str) -> list[int]:
        return [number for number, name in enumerate(self.buyers, 1) if name == buyer]


# Each worker opens its own connections after the fork.
tickets = Remote(Tickets, MEMBERS, timeout=20)


def app(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
    buyer, status = environ["PATH_INFO"].strip("/"), "200 OK"
    content: object
    try:
        if environ["REQUEST_METHOD"] == "POST":
            content = tickets.call(Tickets.sell, buyer)
        else:
            content = tickets.read(Tickets.owned_by, buyer)
    except SoldOut:
        status, content = "409 Conflict", "sold out"
    except Failed:
        status, content = "503 Service Unavailable", "nothing was sold; try again"
    except OutcomeUnknown:
        status, content = "504 Gateway Timeout", "look at your tickets before you retry"
    start_response(status, [("Content-Type", "application/json")])
    return [json.dumps(content).encode() + b"\n"]


def run_member(name: str, haddr: str, raddr: str) -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options = {"id": name, "haddr": haddr, "raddr": raddr, "join": MEMBERS, "expect": 3}
    with Member(Tickets, data=f"data/{name}", timeout=10, **options) as member:
        # This raises Closed if the member fails.
        member.wait(lambda _: False)


if __name__ == "__main__":
    try:
        run_member(*sys.argv[1:])
    except KeyboardInterrupt:
        sys.exit(0)
