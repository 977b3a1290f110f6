"""
Keeps a client with one cluster, even if its addresses lead to several.

The first cluster that serves a request is *pinned*. Every later request names it, and a
node of any other cluster refuses that request
(:mod:`hraftd.node.web.access.cluster_check`).

An outage never moves the pin, because a second cluster has other keys and other locks.
It moves only to a *successor*: a recovery of the pinned cluster, or a cluster that has
taken over one of its addresses while none of its own nodes responds.
"""

from __future__ import annotations

from logging import getLogger
from typing import TYPE_CHECKING

from attrs import define, field, frozen

from hraftd.client.responses import InvalidResponse

if TYPE_CHECKING:
    from hraftd.client.responses import Reply
    from hraftd.client.transport.suspects import Suspects

_log = getLogger("hraftd.client")

#: The value of ``Hraftd-If-Cluster`` that any cluster accepts, and answers with its id.
ANY = "*"

#: For how many rounds a successor must be offered. One address may be a load balancer
#: with both clusters behind it.
_ROUNDS = 3

#: For how many seconds the pinned cluster must show no sign of life before a takeover.
#: Rounds skip a node that has been slow, until a probe shows that it is running.
_SILENT_SECONDS = 2.0


def _members_in(reply: Reply) -> list[str]:
    """Return the members' addresses, which a node sends along with its cluster's id."""
    return reply.headers.get("hraftd-members", "").split()


@frozen
class _Successor:
    """A cluster that has refused a request for the ``former`` one."""

    former: str
    cluster: str
    #: The address that refused, and then those of the members.
    addresses: list[str]

    @property
    def is_alone(self) -> bool:
        return len(self.addresses[1:]) <= 1


@define(eq=False)
class ClusterPin:
    """The cluster that a client uses. Threads share this object."""

    cluster: str = field(default=ANY, init=False)
    #: The addresses at which that cluster has responded, or has said it has members.
    addresses: set[str] = field(factory=set, init=False)
    _silent_since: float | None = field(default=None, init=False)

    def record_service(self, address: str, expected: str, reply: Reply) -> None:
        """
        Record that a node has served a request, or redirected it to its leader.

        :param expected: the value of :attr:`cluster` when the request was sent.
        :raises InvalidResponse: if a concurrent request has pinned another cluster.
        """
        served_by = expected
        if expected == ANY:
            served_by = reply.headers.get("hraftd-cluster") or ANY
            if self.cluster == ANY:
                self.cluster = served_by
            elif served_by not in (ANY, self.cluster):
                raise InvalidResponse(f"it belongs to another cluster, {served_by}")
        if served_by == self.cluster != ANY:
            self.addresses.add(address)
            if expected == ANY:
                self.addresses.update(_members_in(reply))
            self.record_life()

    def record_life(self) -> None:
        """Record a sign that a node of the pinned cluster may still be running."""
        self._silent_since = None

    def is_gone(self, now: float) -> bool:
        """Record that a round has ended, and return whether the silence has lasted."""
        since = self._silent_since
        if since is None:
            since = self._silent_since = now
        return now - since >= _SILENT_SECONDS

    def move(self, successor: _Successor) -> None:
        """Pin a successor, unless a concurrent request has already moved the pin."""
        former = successor.former
        if self.cluster == former:
            self.cluster = successor.cluster
            self.addresses = set(successor.addresses)
            self.record_life()
            _log.warning("cluster %s has been replaced by %s", former, self.cluster)


@define(eq=False)
class SuccessorSearch:
    """Moves the pin if the refusals that one request gets show a successor."""

    _pin: ClusterPin
    #: The successors that this round has found.
    _recovery: _Successor | None = field(default=None, init=False)
    _takeover: _Successor | None = field(default=None, init=False)
    #: How many rounds in a row have found one.
    _rounds: int = field(default=0, init=False)

    def record_error(self, address: str, expected: str, reply: Reply) -> None:
        """Record the error that a request for the ``expected`` cluster has got."""
        if reply.code == "wrong_cluster":
            other = reply.content.get("cluster")
            if not isinstance(other, str):
                return
            successor = _Successor(expected, other, [address, *_members_in(reply)])
            if reply.content.get("recovered"):
                self._recovery = successor
            elif address in self._pin.addresses:
                self._takeover = successor
        # A node that is still joining belongs to neither cluster.
        elif reply.code not in (None, "not_member"):
            self._pin.record_life()

    def end_round(self, now: float, suspects: Suspects) -> None:
        """Record that all addresses have been tried in vain."""
        # A node that was started without its data is alone, and its real cluster may
        # only be paused or cut off.
        is_alone = self._takeover is not None and self._takeover.is_alone
        if is_alone and any(map(suspects.may_hang, [*self._pin.addresses])):
            self._pin.record_life()
        self._rounds = self._rounds + 1 if self._recovery or self._takeover else 0
        is_gone = self._pin.is_gone(now)
        found = self._recovery or (self._takeover if is_gone else None)
        if found and self._rounds >= _ROUNDS:
            self._pin.move(found)
        self._recovery = self._takeover = None
