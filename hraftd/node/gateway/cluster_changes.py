"""Asks the leader to change the members of the cluster, or to hand over its role."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from attrs import evolve, frozen
from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

from hraftd.common.timeouts import with_timeout
from hraftd.interfaces import (
    AddServer,
    RemoveServer,
    TransferLeadership,
)
from hraftd.node.gateway import availability
from hraftd.node.gateway.availability import Need
from hraftd.node.gateway.forwarding import Forwarding, OnFollower
from hraftd.raft.configuration import Suffrage
from hraftd.server.requests.refusals import unknown

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hraftd.interfaces import Applicant, LeaderRequest
    from hraftd.raft.configuration import Server
    from hraftd.server.raft_server import RaftServer


@frozen
class ClusterChanges:
    """
    Serves the requests of operators and of joining nodes.

    Each Deferred fails with a :exc:`~hraftd.server.requests.refusals.Refusal` or an
    unexpected error. An ``on_follower`` of ``None`` stands for the node's default.
    """

    _server: RaftServer
    _clock: IReactorTime
    _forwarding: Forwarding
    _on_follower: OnFollower
    #: Seconds to wait for a change before reporting its outcome as unknown.
    _timeout: float
    #: Converts a failure into what the client should see.
    _refuse: Callable[[Failure, OnFollower], Failure]

    def join(
        self,
        newcomer: Server,
        on_follower: OnFollower | None = None,
        applicant: Applicant | None = None,
    ) -> Deferred[int]:
        """
        Add a server to the cluster, or change a member's address or voting status.

        :param applicant: see :class:`hraftd.interfaces.AddServer`.
        :return: fires with the index of the configuration that contains the server. For
            a voter, it fires only once the server has caught up and been promoted.
        """
        self._server.health.record_newcomer()
        is_voter = newcomer.suffrage is not Suffrage.NONVOTER
        rank = "voter" if is_voter else "member"
        return self._change(
            AddServer(newcomer, applicant),
            on_follower if is_voter else self._policy_for(newcomer.id, on_follower),
            f"{newcomer.id} is not a {rank} yet; it may be catching up, or waiting to "
            "replace an unresponsive voter; try again",
        )

    def promote(self, member: Server, on_follower: OnFollower) -> Deferred[int]:
        """Like :meth:`join` for a voter, but refuse a member that has not caught up."""
        # No other request asks for this suffrage. Earlier releases take it for a voter.
        return self.join(evolve(member, suffrage=Suffrage.LEARNER), on_follower)

    def remove(
        self,
        server_id: str,
        on_follower: OnFollower | None = None,
        *,
        force: bool = False,
    ) -> Deferred[int]:
        """
        Remove a member, which may be the leader, from the cluster.

        :param force: whether to remove the member even if the cluster may lose its
            majority as a result.
        :return: fires with the index of the configuration that excludes the member.
        """
        return self._change(
            RemoveServer(server_id, force or None),
            self._policy_for(server_id, on_follower),
            f"{server_id} has not been removed yet, but the removal may still "
            "complete; try again",
        )

    def transfer(
        self, server_id: str | None, on_follower: OnFollower | None = None
    ) -> Deferred[tuple[int, Server | None]]:
        """
        Transfer leadership to another member.

        :param server_id: the next leader; ``None`` for the voter that can take over
            soonest.
        :return: fires with the new term and leader. The leader is ``None`` if no
            particular successor was requested and this node does not yet know who won.
        """

        def transferred(term: int) -> tuple[int, Server | None]:
            status = self._server.status()
            if server_id is not None:
                return term, status.configuration.get(server_id)
            return term, status.leader if status.term == term else None

        return self._change(
            TransferLeadership(server_id),
            on_follower,
            "no node has taken over as leader yet, but the transfer may still "
            "complete; try again",
        ).addCallback(transferred)

    def _policy_for(
        self, leaving: str, on_follower: OnFollower | None
    ) -> OnFollower | None:
        """Forward if this node is a leader that leaves, since it hands over first."""
        is_leaving = self._server.leads and leaving == self._server.server_id
        return OnFollower.FORWARD if is_leaving else on_follower

    def _change(
        self, request: LeaderRequest, on_follower: OnFollower | None, on_timeout: str
    ) -> Deferred[int]:
        """
        Ask the leader for a membership change or a leadership transfer.

        :param on_timeout: the text that follows "after N seconds" in the error message
            if the request times out.
        """
        if refusal := availability.refusal(self._server, Need.MEMBERSHIP):
            return fail(refusal)
        policy = on_follower or self._on_follower
        seconds = self._timeout
        here = partial(self._server.serve, request)
        done: Deferred[int] = (
            self._forwarding.at_leader(here, request, seconds)
            if policy is OnFollower.FORWARD
            else here()
        )
        return with_timeout(
            self._clock,
            seconds,
            done.addErrback(self._refuse, policy),
            lambda: Failure(unknown(f"after {seconds:g} seconds {on_timeout}")),
        )
