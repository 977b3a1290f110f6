"""
Fuzzes the AMP responses that the outbound side of a link receives.

The outbound side is production code. Whatever comes back, every request eventually gets
a valid response or an error that the link knows about. Anything that cannot be a
response closes the connection.
"""

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionLost
from twisted.internet.testing import StringTransport
from twisted.protocols import amp
from twisted.python.failure import Failure

from hraftd.common.encoding.entries import CodecError
from hraftd.errors import LeaderUnreachable
from hraftd.peers.client_commands import DECLINED
from hraftd.peers.hello import Greeting, HelloRefused, Welcome
from hraftd.peers.outbound import NotConnected, OutboundPeer
from hraftd.raft.messages import TimeoutNow
from tests.peers import (
    CLUSTER,
    append,
    install,
    response_box,
    response_for,
    vote,
)
from tests.peers.callers import REQUESTS, outcome_for

from .frames import frame_of
from .mutation import mutated, nonsense, pieces
from .watching import Attempts, attempt

if TYPE_CHECKING:
    from collections.abc import Iterator
    from random import Random

_CALLS = (vote(), append(), append(b"x"), install(), TimeoutNow(3, "n1"))
_SMALL = [request for request in REQUESTS if len(repr(request)) < 1000]

#: The errors with which a request may fail.
_ERRORS = (*DECLINED, NotConnected, LeaderUnreachable, HelloRefused, CodecError)

_HELLO = Greeting(1, 1, CLUSTER, "n1", "n2")


class Answers(Attempts):
    def __init__(self, seed: int, first: int = 0) -> None:
        super().__init__(seed, first)
        #: How many requests got a response, and how many an error.
        self.answered = 0
        self.failed = 0

    def _connect(self, number: int, rng: Random) -> None:
        peer = OutboundPeer("192.0.2.2:12000", self._clock)
        transport = StringTransport()
        came: list[Any] = []
        frame = b""
        with attempt(self._seed, number, came):
            peer.makeConnection(transport)
            asked = [Deferred.fromCoroutine(peer.introduce(_HELLO))]
            for frame in self._frames(rng, peer, transport, asked):
                came.append(frame)
                self.sent += 1
                for piece in pieces(rng, frame):
                    if not (transport.disconnecting or transport.disconnected):
                        peer.dataReceived(piece)
            peer.connectionLost(Failure(ConnectionLost()))
            self._clock.advance(60)
            for deferred in asked:
                self._take(deferred)
            assert self._clock.getDelayedCalls() == []

    def _take(self, deferred: Deferred[Any]) -> None:
        """Check that a request has ended with an allowed outcome."""
        ends: list[Any] = []
        deferred.addBoth(ends.append)
        [end] = ends
        if isinstance(end, Failure):
            self.failed += 1
            assert end.check(*_ERRORS), end.getTraceback()
        else:
            self.answered += 1

    def _frames(
        self,
        rng: Random,
        peer: OutboundPeer,
        transport: StringTransport,
        asked: list[Deferred[Any]],
    ) -> Iterator[bytes]:
        """Respond to requests, and send more if the Hello succeeded."""
        welcome = response_box(_HELLO, Welcome(1, 1, CLUSTER, "n2"))
        yield self._answer(rng, welcome, 0.1)
        if not peer.version.wire:
            return
        for _ in range(rng.choice((1, 3, 10))):
            transport.clear()
            if rng.random() < 0.5:
                request: Any = rng.choice(_CALLS)
                asked.append(peer.call(request))
                outcome: Any = response_for(request)
            else:
                request = rng.choice(_SMALL)
                asked.append(peer.ask(request, 5.0))
                outcome = outcome_for(request)
            for question in amp.parseString(transport.value()):
                box = response_box(request, outcome, question[b"_ask"])
                yield self._answer(rng, box, 0.3)

    def _answer(self, rng: Random, box: dict[bytes, bytes], wrong: float) -> bytes:
        tag = box[b"_answer"]
        kind = rng.random()
        if kind >= wrong:
            return frame_of(box)
        match rng.randrange(5):
            case 0:
                key = rng.choice(list(box))
                box[key] = mutated(rng, box[key])
            case 1:
                del box[rng.choice(list(box))]
            case 2:
                code = rng.choice((b"NOT_LEADER", b"OVERLOADED", b"REFUSED", b"?"))
                said = mutated(rng, b'{"servers":[]}')
                box = {
                    b"_error": tag,
                    b"_error_code": code,
                    b"_error_description": said,
                }
            case 3:
                return nonsense(rng)
            case _:
                return mutated(rng, frame_of(box))
        return frame_of(box)
