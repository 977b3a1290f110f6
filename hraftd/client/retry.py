"""
The requests of one client, and all attempts to get each of them answered.

A node that is down, cut off, or not the leader is no reason to fail while another node
can answer. So the client asks the nodes one after another, the leader first if it is
known, then pauses and starts again, until the timeout of the request.

:class:`RetryingRequest` decides what is retried:

- An attempt that certainly did nothing (connection refused, request not sent, status
  421 or 503) can always be retried.
- If the answer to a write is lost, the outcome is *unknown*. The client retries the
  write, which carries an ``Idempotency-Key`` and so is applied only once. It stops
  after :data:`REPEATED_FOR` seconds, because a cluster forgets old keys. From the first
  lost answer on, the request ends either with a definite answer of the cluster or with
  :exc:`~hraftd.client.errors.OutcomeUnknown`, and never with an error that says that
  nothing was done.
- A change of the cluster has no such key, so after a lost answer it is not retried.

All three clients use this code. It runs in the caller's thread or event loop, so it
must await nothing but its :class:`~hraftd.client.waiters.Waiter`.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from math import inf
from random import uniform
from typing import TYPE_CHECKING, Any, Generic, NoReturn, TypeVar
from weakref import WeakSet

from attrs import define, frozen
from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater

from hraftd.client.connections import NotSent, ResponseLost
from hraftd.client.endpoints import read_address
from hraftd.client.errors import (
    Closed,
    OutcomeUnknown,
    PreconditionFailed,
    Unavailable,
    refusal,
)
from hraftd.client.reactor_check import is_running, warn_if_never_sent
from hraftd.client.request import RequestKind
from hraftd.client.responses import (
    InvalidResponse,
    found_or_none,
    named_leader,
    retry_after,
)
from hraftd.client.validation import checked_level, checked_timeout
from hraftd.client.waiters import ReactorWaiter
from hraftd.clock import steady_seconds

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from twisted.internet.interfaces import IReactorTime

    from hraftd.client.connections import Connections
    from hraftd.client.endpoints import Endpoints
    from hraftd.client.request import Request
    from hraftd.client.responses import Reply
    from hraftd.client.validation import Duration
    from hraftd.client.waiters import Waiter

_T = TypeVar("_T")

#: Seconds between two rounds: the first time, and at most.
SHORTEST_PAUSE = 0.05
LONGEST_PAUSE = 1.0

#: Seconds after which a write with an unknown outcome is not retried any more. The
#: cluster remembers the last 131,072 idempotency keys, which is longer than this at
#: 10,000 writes per second.
REPEATED_FOR = 10.0

#: Seconds after which another node is asked, or the only one on a new connection, since
#: it has not begun to answer. It may be suspended or cut off, or a balancer may have
#: forgotten the connection. The time doubles with each node that is too slow, since
#: perhaps all are; and at last the only one is given all the time that is left.
_PATIENCE = 1.0
_LAST_PATIENCE = 4.0

#: Bytes that a node can take within a second at least. So a long request is given more
#: time.
_BYTES_PER_SECOND = 1 << 20

#: With fewer seconds left, no further attempt is made.
_SHORTEST_ATTEMPT = 0.02

#: A timeout shorter than this, in seconds, says little about a node. Then the error
#: reports the node's reason from an earlier attempt, if there is one.
_FAIR_ATTEMPT = 0.5

#: How many rounds have to find no node, or none with which TLS works, before a client
#: gives up. A single closed connection may be just a node that stops.
_ROUNDS_WITHOUT_NODES = 3

#: The maximum number of nodes whose reasons an error lists.
_REASONS = 8


@frozen
class Call(Generic[_T]):
    """A call of a client's method that makes a single request."""

    ask: Request
    #: Turns a reply with an expected status into the result.
    read_reply: Callable[[Reply], _T]
    #: For all attempts together; ``None`` for the client's timeout.
    timeout: Duration | None
    #: The only node to ask; ``None`` for any that can answer.
    endpoint: str | None = None


@define
class _RedirectToLeader(Exception):
    """The node is not the leader."""

    #: The address of the leader, if the node knows it.
    leader: str | None


@define
class _RetryLater(Exception):
    """The attempt has failed, or its outcome is unknown. Ask the next node."""

    #: The pause that the node asks for.
    seconds: float | None = None


def backoff(rounds: int) -> float:
    """Return the seconds to pause after that many rounds without success."""
    longest = min(LONGEST_PAUSE, SHORTEST_PAUSE * 2.0 ** min(rounds, 16))
    return uniform(longest / 2, longest)


class RetryingRequest(Generic[_T]):
    """One request, and what its attempts have shown so far."""

    def __init__(self, requests: Session, call: Call[_T], waiter: Waiter) -> None:
        """
        Prepare to make a request; its timeout starts now.

        :param requests: those of the client: its nodes, its connections, its clock.
        """
        self._requests = requests
        self._ask = call.ask
        self._read_reply = call.read_reply
        self._waiter = waiter
        self._deadline = requests.seconds() + requests.timeout_of(call.timeout)
        #: The time since which the outcome is unknown, if it is.
        self._unknown_since: float | None = None
        #: For each node, why its last attempt failed.
        self._reasons: dict[str, str] = {}
        #: The pause that a node has asked for.
        self._retry_after: float | None = None
        self._patience = _PATIENCE
        #: Nodes that did not answer the last time.
        self._unreached: dict[str, NotSent | ResponseLost] = {}

    async def make(self) -> _T:
        """
        Ask one node after another, until one answers or the timeout expires.

        :raises HraftdError: any error of :mod:`hraftd.client.errors`.
        """
        by_leader = self._ask.kind is not RequestKind.LOCAL
        rounds = 0
        while True:
            wanted_pause = 0.0
            route = self._requests.endpoints.route(by_leader=by_leader)
            # Each with whether it is to forward the request, because the client cannot
            # reach the leader.
            targets = deque((address, False) for address in route)
            asked: set[tuple[str, bool]] = set()
            while targets:
                target = targets.popleft()
                if target in asked:
                    continue
                asked.add(target)
                try:
                    return await self._attempt(*target, others_left=bool(targets))
                except _RedirectToLeader as answer:
                    if answer.leader in self._unreached:
                        targets.appendleft((target[0], True))
                    elif answer.leader is not None:
                        targets.appendleft((answer.leader, False))
                except _RetryLater as answer:
                    if answer.seconds is not None:
                        self._retry_after = wanted_pause = answer.seconds
            rounds += 1
            if rounds >= _ROUNDS_WITHOUT_NODES and all(
                self._is_useless(address) for address, _ in asked
            ):
                self._end()
            # For at most half of the time that is left.
            left = self._deadline - self._requests.seconds()
            if left / 2 < _SHORTEST_ATTEMPT:
                self._end("no success in time")
            pause = min(max(backoff(rounds), wanted_pause), left / 2)
            sleep = partial(deferLater, self._requests.reactor, pause)
            await self._waiter.run_in_reactor(sleep)

    def _is_useless(self, address: str) -> bool:
        """Return whether to ask a node again will never help."""
        error = self._unreached.get(address)
        if error is None:
            return False
        no_node = error.is_no_node and not self._requests.wait_for_nodes
        return error.is_untrusted or no_node

    async def make_at(self, address: str) -> _T:
        """
        Ask one particular node, once.

        :raises HraftdError: as :meth:`make`.
        """
        self._patience = inf
        try:
            return await self._attempt(address)
        except _RedirectToLeader as answer:
            self._record(address, f"not the leader, which is {answer.leader}")
        except _RetryLater as answer:
            self._retry_after = answer.seconds
        self._end()

    async def _attempt(
        self, address: str, forward: bool = False, others_left: bool = False
    ) -> _T:
        """
        Ask one node.

        :param forward: whether it is to forward the request to the leader.
        :param others_left: whether there are other nodes to ask in this round. Then
            this one gets only half of the time that is left, and has to begin its
            answer soon.
        :raises _RedirectToLeader: if it is not the leader.
        :raises _RetryLater: if it could not be reached, or cannot do it now.
        :raises HraftdError: if there is nothing left to try.
        """
        ask, requests = self._ask, self._requests
        began = requests.seconds()
        left = self._deadline - began
        if left < _SHORTEST_ATTEMPT:
            self._end("no success in time")
        if self._unknown_since is not None and (
            began - self._unknown_since > REPEATED_FOR
        ):
            self._end("not retried any more")
        share = patience = left
        if ask.can_be_repeated and (others_left or self._patience < _LAST_PATIENCE):
            if others_left:
                share = left / 2
            sending = len(ask.body or b"") / _BYTES_PER_SECOND
            patience = min(share, self._patience + sending)
        sent = ask.forwarded() if forward else ask
        try:
            reply = await requests.connections.exchange(
                address, sent, share, patience, self._waiter
            )
        except (NotSent, ResponseLost) as error:
            requests.has_failed(address, error)
            self._unreached[address] = error
            reason = str(error)
            if error.is_late:
                self._patience *= 2
                if patience < _FAIR_ATTEMPT:
                    reason = self._reasons.get(address, reason)
            if isinstance(error, ResponseLost):
                self._outcome_unknown(address, reason, began)
            self._record(address, reason)
            raise _RetryLater from None
        self._unreached.pop(address, None)
        if reply.status == 503 and reply.is_error and not others_left:
            requests.connections.move_on(address)
        try:
            result = self._result(address, reply)
        except InvalidResponse as error:
            self._outcome_unknown(address, str(error), began)
        if ask.kind is RequestKind.WRITE and not forward:
            requests.endpoints.leads(address)
        return result

    def _result(self, address: str, reply: Reply) -> _T:
        """
        Return the result that a node has answered, or raise what else it means.

        :raises InvalidResponse: if it does not say whether the request was done.
        """
        endpoints = self._requests.endpoints
        if reply.status in self._ask.expected and (
            reply.status == 200 or reply.is_error
        ):
            result = self._read_reply(reply)
            endpoints.has_answered(address)
            return result
        if not reply.is_error:
            raise InvalidResponse(reply.sentence)
        match reply.status:
            case 421 | 307:
                leader = named_leader(reply)
                endpoints.has_answered(address)
                endpoints.does_not_lead(address)
                self._record(address, f"not the leader, which is {leader or 'unknown'}")
                if leader is not None and leader not in self._unreached:
                    endpoints.leads(leader)
                raise _RedirectToLeader(leader)
            case 503:
                endpoints.does_not_lead(address)
                self._record(address, reply.sentence)
                raise _RetryLater(retry_after(reply))
            case 412:
                # This is definite even if an earlier answer was lost: the cluster
                # answers all attempts with the same idempotency key alike.
                endpoints.has_answered(address)
                raise PreconditionFailed(reply.sentence, found_or_none(reply.content))
            case status if 400 <= status < 500:
                # Only this node has refused. If an earlier answer was lost, another
                # node may have done it.
                self._record(address, reply.sentence)
                if self._unknown_since is not None:
                    self._end()
                raise refusal(reply.sentence, status)
            case _:
                raise InvalidResponse(reply.sentence)

    def _outcome_unknown(self, address: str, reason: str, since: float) -> NoReturn:
        """
        Continue after an attempt that may or may not have done something.

        :param since: the time at which it began.
        """
        self._record(address, reason)
        if self._ask.changes_something:
            if self._unknown_since is None:
                self._unknown_since = since
            if not self._ask.can_be_repeated:
                self._end()
        raise _RetryLater

    def _record(self, address: str, reason: str) -> None:
        """Remember why a node did not answer the request."""
        self._reasons.pop(address, None)
        self._reasons[address] = reason
        if len(self._reasons) > _REASONS:
            del self._reasons[next(iter(self._reasons))]

    def _end(self, reason: str | None = None) -> NoReturn:
        """
        Give up.

        :raises Unknown: if the request may have been done.
        :raises Unavailable: if it certainly was not.
        """
        reasons = "; ".join(f"{node}: {why}" for node, why in self._reasons.items())
        text = ": ".join(filter(None, (reason, reasons)))
        if self._unknown_since is not None:
            raise OutcomeUnknown(f"it may or may not have happened: {text}")
        raise Unavailable(text or "there was no time to ask a node", self._retry_after)


class Session:
    """
    What all requests of one client share. None of them outlives it.

    :ivar seconds: returns the time in seconds; never set back or forward.
    :ivar timeout: seconds for each request, unless a call says otherwise.
    :ivar waiter: for requests that are made in the reactor's thread.
    :ivar watches: closed with the client.
    """

    def __init__(
        self,
        reactor: IReactorTime,
        connections: Connections,
        endpoints: Endpoints,
        *,
        timeout: Duration,
        level: str | None,
        wait_for_nodes: bool,
    ) -> None:
        """
        Prepare to ask these nodes over these connections.

        :param level: how fresh reads are, unless a call says otherwise.
        :param wait_for_nodes: whether to go on asking while no node runs at any of the
            addresses.
        """
        self.reactor = reactor
        self.seconds = steady_seconds(reactor)
        self.waiter = ReactorWaiter(reactor)
        self.connections = connections
        self.endpoints = endpoints
        self.wait_for_nodes = wait_for_nodes
        self.timeout = checked_timeout(timeout)
        self._level = checked_level(level)
        self._in_flight: set[Deferred[Any]] = set()
        self.watches: WeakSet[Any] = WeakSet()
        self.is_closed = False
        self._reactor_runs = False

    def close(self) -> Deferred[None]:
        """Cancel all requests in flight, and close all connections."""
        self.is_closed = True
        for watch in list(self.watches):
            watch.close()
        for pending in list(self._in_flight):
            pending.cancel()
        return self.connections.close()

    async def leave(self, kind: object, close: Callable[[], Deferred[None]]) -> None:
        """
        End a ``with`` block of the client.

        :param kind: of the error that has ended the block; ``None`` without one.
        """
        if kind is GeneratorExit:
            # The coroutine is being closed. It cannot wait, and nothing that it waits
            # for may fire before it is closed.
            deferLater(self.reactor, 0, close)
        else:
            await close()

    def has_failed(self, address: str, error: Exception) -> None:
        """Ask others from now on, and this address on another connection."""
        self.endpoints.has_failed(address, error)
        self.connections.move_on(address)

    def level_of(self, level: str | None) -> str | None:
        """Return the read level for a call, given its argument."""
        return self._level if level is None else checked_level(level)

    def timeout_of(self, timeout: Duration | None) -> float:
        """Return the timeout in seconds for a call, given its argument."""
        return self.timeout if timeout is None else checked_timeout(timeout)

    def send(self, call: Call[_T]) -> Deferred[_T]:
        """Make a request in the reactor's thread."""
        return self.start(self.attempts(call, self.waiter))

    def attempts(self, call: Call[_T], waiter: Waiter) -> Coroutine[Any, Any, _T]:
        """
        Return the coroutine that makes a request; in any thread.

        :raises ValueError: if the call's timeout or endpoint is invalid.
        """
        attempts = RetryingRequest(self, call, waiter)
        if call.endpoint is None:
            return attempts.make()
        return attempts.make_at(read_address(call.endpoint))

    def start(self, work: Coroutine[Deferred[Any], Any, _T]) -> Deferred[_T]:
        """Run a coroutine, and cancel it if the client is closed before it ends."""
        if self.is_closed:
            work.close()
            return fail(Closed("the client is closed"))
        if not self._reactor_runs:
            try:
                self._reactor_runs = is_running(self.reactor)
            except RuntimeError:
                work.close()
                raise
        pending = Deferred.fromCoroutine(work)
        if pending.called:
            return pending
        if not self._reactor_runs:
            warn_if_never_sent(self.reactor, pending)
        self._in_flight.add(pending)

        def ended(result: _T) -> _T:
            self._in_flight.discard(pending)
            return result

        return pending.addBoth(ended)
