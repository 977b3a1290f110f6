"""
How a member of etcd's ``--initial-cluster`` takes its place when it first starts.

The founder (:mod:`hraftd.server.identity.bootstrap`) lists all members as voters. Each
is *unstarted* until it records its HTTP address, and no command is committed with its
help before that (:meth:`hraftd.raft.leader.Leader.advance_commit_index`). An empty node
may take an unstarted voter's place without a leader, since an election may need its
vote.

A member that has lost its data must not do so, because it could elect a leader that
lacks committed entries. The node therefore asks all members, and gives up if any member
knows that the node has run before. The node can be misled only if all members that
respond have missed its first start, and the others accept no connection after a grace
period. Neither hraftd nor etcd can tell that situation from a first start.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.logger import Logger

from hraftd.node.survey import awaiting_running
from hraftd.server.identity.bootstrap import GRACE_SECONDS
from hraftd.server.identity.cluster_ids import ClusterId

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.status import NodeStatus
    from hraftd.node.survey import NotJoined, Survey
    from hraftd.raft.configuration import Server
    from hraftd.server.raft_server import RaftServer


def voters_to_list(
    founders: Sequence[Server], statuses: Mapping[str, NodeStatus]
) -> Sequence[Server]:
    """
    Return the other voters of a new cluster, given the status at each Raft address.

    There are none if a node could not take its place, because it has another name. The
    nodes then join one by one.
    """
    for founder in founders:
        status = statuses.get(founder.raft)
        if status is not None and status.me.id != founder.id:
            return ()
    return founders


class UnstartedPlace:
    """The place that a cluster may have kept for this node."""

    _log = Logger()

    def __init__(
        self,
        server: RaftServer,
        founders: Sequence[Server],
        survey: Survey,
        clock: IReactorTime,
    ) -> None:
        self._server = server
        #: The Raft addresses of all other members that this node has heard of.
        self._addresses = {founder.raft for founder in founders}
        self._survey = survey
        self._clock = clock
        #: The time since which all responses have agreed, and come from a majority.
        self._agreed_at: float | None = None
        self._taken_at: float | None = None

    async def claim(self) -> bool:
        """
        Ask the other members, and take the place if that is safe.

        :return: whether to call again, because the place is free or the node is waiting
            for its first entry. Otherwise the node should ask to join.
        """
        server = self._server
        me = self._server.server_id
        if not self._addresses or server.health.is_member:
            return False
        if self._taken_at and self._clock.seconds() < self._taken_at + GRACE_SECONDS:
            # Waiting for a silent member's answer would only delay the next step.
            return True
        statuses, failures = await self._survey.poll(sorted(self._addresses))
        others = [status for status in statuses.values() if status.me.id != me]
        views = [status for status in others if status.members]
        cluster = self._cluster_that_waits(views)
        if cluster is None:
            self._agreed_at = None
            return False
        if self._taken_at is None and await self._has_asked_enough(
            others, views, failures
        ):
            self._taken_at = self._clock.seconds()
            server.take_place(cluster, max(view.term for view in views))
            self._log.info(
                "{id} takes its place in cluster {cluster}", id=me, cluster=cluster
            )
        return True

    def _cluster_that_waits(self, views: Sequence[NodeStatus]) -> str | None:
        """Return the cluster's id if all its members list this node as unstarted."""
        cluster = self._server.cluster_id or (views[0].cluster if views else None)
        # A recovery may list members that have run before without their addresses.
        if not views or cluster is None or ClusterId.parse(cluster).position:
            return None
        for view in views:
            listed = view.member(self._server.server_id)
            if view.cluster != cluster or listed is None or not listed.is_unstarted:
                return None
        return cluster

    async def _has_asked_enough(
        self,
        others: Sequence[NodeStatus],
        views: Sequence[NodeStatus],
        failures: Mapping[str, NotJoined],
    ) -> bool:
        """Whether there is no reason to wait for the members that have not answered."""
        me = self._server.server_id
        now = self._clock.seconds()
        members = {it.id: it for view in views for it in view.members}
        addresses = {it.raft for name, it in members.items() if it.raft and name != me}
        if not addresses <= self._addresses:
            self._addresses |= addresses
            return False
        silent = members.keys() - {me, *(status.me.id for status in others)}
        # A node that has made a promise has been empty since before the cluster began.
        has_promised = bool(self._server.health.founder)
        has_leader_answered = any(
            view.leader and view.leader.id == view.me.id for view in views
        )
        if has_promised or not silent or has_leader_answered:
            return True
        voters = {name for name, it in members.items() if it.is_voter}
        if self._agreed_at is None or 2 * len(voters - silent) <= len(voters):
            self._agreed_at = now
        danger = f"{me} has run before and lost its data"
        if now < self._agreed_at + GRACE_SECONDS:
            awaited = (
                f"{', '.join(sorted(silent))} to respond, in case {danger}; once a "
                f"majority is running, for up to {GRACE_SECONDS:g} s"
            )
        elif running := await self._survey.find_running(failures):
            awaited = awaiting_running(running, danger)
        else:
            return True
        if awaited != self._server.health.join_status:
            self._server.health.record_join_status(awaited)
            self._log.info("{id} waits for {what}", id=me, what=awaited)
        return False
