"""
Fuzzes the HTTP site.

The routes come from the site itself, so new routes are fuzzed too. Two sites take
turns: one for a real node that leads a cluster of one, and one for a server that gives
each request a random outcome.
"""

import json
from typing import TYPE_CHECKING

from twisted.internet.error import ConnectionLost
from twisted.python.failure import Failure

from hraftd.node.gateway.limits import Limits
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.web.routes.cluster import ClusterAPI
from hraftd.node.web.routes.keys import KeyAPI
from hraftd.node.web.site import HttpSite
from hraftd.server.requests.error_codes import ErrorCode
from tests.tools.sites import build_gateway, build_site
from tests.web import OneNode, connect

from .mutation import mutated, pieces
from .request_texts import random_request
from .unreliable_server import UnreliableServer
from .watching import Attempts, attempt

if TYPE_CHECKING:
    from collections.abc import Iterator
    from random import Random

#: The statuses that are documented.
CODES = {200, 304, 307, 400, 403, 404, 405, 409, 412, 413, 415, 421, 422, 503, 504}

LIMITS = Limits(max_key_bytes=20, max_value_bytes=40, max_body_bytes=300)

#: A valid request, to check that the site still works.
_RIGHT = b"GET /nodes HTTP/1.1\r\nHost: localhost\r\n\r\n"


def routes() -> list[bytes]:
    """Return the rules of the routes that answer in JSON, as in ``/key/<segment>``."""
    apis = (KeyAPI, ClusterAPI)
    rules = {rule.rule for api in apis for rule in api.app.url_map.iter_rules()}
    return [rule.encode() for rule in sorted(rules)]


class Requests(Attempts):
    silent = ("hraftd.node.web", "twisted.web")
    #: Whether to use the real node or the scripted server; ``None`` alternates.
    real: bool | None = None

    def __init__(self, seed: int, first: int = 0) -> None:
        super().__init__(seed, first)
        self._fickle = UnreliableServer()
        scripted = build_gateway(
            self._fickle,
            KeyValueStore(),
            self._clock,
            limits=LIMITS,
            snapshot_timeout=9.0,
        )
        self._sites = [
            OneNode(self._clock, limits=LIMITS).site,
            build_site(scripted, self._fickle, self._clock),
        ]
        self._routes = routes()
        self._timers = len(self._clock.getDelayedCalls())
        #: The number of responses with each status.
        self.statuses: dict[int, int] = {}

    def _connect(self, number: int, rng: Random) -> None:
        site = self._sites[number % 2 if self.real is None else int(not self.real)]
        self._fickle.rng = rng
        requests = [
            random_request(rng, self._routes)
            for _ in range(rng.choice((1, 1, 1, 2, 5)))
        ]
        sent = b"".join(requests)
        if rng.random() < 0.1:
            sent = mutated(rng, sent)
        self.sent += len(requests)
        with attempt(self._seed, number, sent):
            for code in self._answers(site, rng, sent):
                self.statuses[code] = self.statuses.get(code, 0) + 1
            self._fickle.forget()
            if number % 50 < 2:
                assert list(self._answers(site, rng, _RIGHT)) == [200]
            assert not site.channels
            assert len(self._clock.getDelayedCalls()) <= self._timers

    def _answers(self, site: HttpSite, rng: Random, sent: bytes) -> Iterator[int]:
        channel, transport = connect(site)
        for piece in pieces(rng, sent):
            if transport.disconnecting or transport.disconnected:
                break
            channel.dataReceived(piece)
        # Long enough for any operation of a node to finish or time out.
        self._clock.pump([0.0, 0.025, 0.025, 0.025])
        if rng.random() < 0.3:
            self._clock.pump([10.0, 0.025])
        channel.connectionLost(Failure(ConnectionLost()))
        # Let abandoned requests finish.
        self._clock.pump([10.0, 60.0, 0.025])
        yield from _read(transport.value())


def _read(data: bytes) -> Iterator[int]:
    """
    Parse consecutive responses, and check that each is as documented.

    :return: their statuses.
    """
    assert b"Traceback" not in data
    while data := data.removeprefix(b"HTTP/1.1 100 Continue\r\n\r\n"):
        head, end, data = data.partition(b"\r\n\r\n")
        assert end, head
        status, *lines = head.split(b"\r\n")
        assert status.startswith((b"HTTP/1.1 ", b"HTTP/1.0 ")), status
        code = int(status.split(b" ")[1])
        assert code in CODES, status
        headers = dict(line.split(b": ", 1) for line in lines)
        if code not in (204, 304):
            assert headers[b"Content-Type"] == b"application/json", head
        assert (code == 405) == (b"Allow" in headers)
        assert (code == 503) == (b"Retry-After" in headers)
        assert (code == 307) == (b"Location" in headers)
        assert code != 304 or b"ETag" in headers
        if data.startswith((b"{", b"[")):
            # A response to HEAD has no body.
            length = int(headers[b"Content-Length"])
            body, data = data[:length], data[length:]
            content = json.loads(body)
            if code >= 300:
                assert isinstance(content["error"], str)
                # Only the errors of etcd's API have a "message", and gRPC's code.
                is_etcd = "message" in content
                assert is_etcd or code in ErrorCode(content["code"]).statuses
        yield code
