"""
Why a node has no leader.

From its own log a node cannot know that. A member that was removed while it was away
still has the old configuration, and hears nothing from the others, as if they had
failed. So a node that has missed a leader for some seconds asks them over HTTP:

1. If one of them has a leader, and no member of this node's name, it was *removed*.
2. If one of them has a leader, and this node is a member, it is *cut off*.
3. Otherwise a majority does not answer, or cannot agree. If all members that it knows
   have moved or were replaced, it may still have been removed: only people know then.

It tells its clients and operators what it has found until there is a leader again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, DeferredList, succeed
from twisted.logger import Logger

from hraftd.server.status import Leaderless, removed

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure
    from twisted.web.iweb import IAgent

    from hraftd.raft.configuration import Server
    from hraftd.server.raft_server import RaftServer

#: Seconds without a leader after which a node asks the others, and asks them again. An
#: election takes much less.
PATIENCE = 5.0

#: Seconds after which the log says that a majority does not answer. Others may just be
#: starting.
LONG = 60.0


class LeaderlessDiagnosis(Service):
    """Finds out why one node has no leader."""

    _log = Logger()

    def __init__(
        self,
        server: RaftServer,
        clock: IReactorTime,
        new_agent: Callable[[], IAgent],
    ) -> None:
        """Prepare; the agent is only made when a leader is missed."""
        self._server = server
        self._clock = clock
        self._new_agent = new_agent
        self._due = 0.0
        #: When there was a leader, or this node started.
        self._led = 0.0
        self._asking: Deferred[None] = succeed(None)
        self._logged = ""
        #: Called when the others say that this node was removed.
        self.on_removed: Callable[[], object] = lambda: None
        server.on_change(self._poll)

    def startService(self) -> None:
        Service.startService(self)
        self._led = self._clock.seconds()
        self._due = self._led + PATIENCE

    def stopService(self) -> Deferred[None]:
        Service.stopService(self)
        self._asking.cancel()
        return self._asking

    def _poll(self) -> None:
        if not self.running:
            return
        now = self._clock.seconds()
        if self._server.consensus.leader_id is not None or not self._server.is_member:
            self._led = now
            self._due = now + PATIENCE
            self._server.leaderless = None
            self._logged = ""
        elif now >= self._due and self._asking.called:
            self._asking = Deferred.fromCoroutine(self._ask())
            self._asking.addErrback(self._failed).addCallback(self._asked)

    def _asked(self, _: None) -> None:
        self._due = self._clock.seconds() + PATIENCE

    def _failed(self, failure: Failure) -> None:
        if failure.check(CancelledError) is None:
            self._log.failure("cannot ask why there is no leader", failure=failure)

    async def _ask(self) -> None:
        from hraftd.client.connections import Connections
        from hraftd.node.join_attempts import MAX_ANSWER_BYTES, NotJoined, status_of

        server = self._server
        known = server.status()
        members = known.configuration.servers
        others = [one for one in members if one.http and one.id != known.server_id]
        connections = Connections(self._clock, self._new_agent(), MAX_ANSWER_BYTES)
        asked = [
            Deferred.fromCoroutine(status_of(connections, one.http)) for one in others
        ]
        found: list[Any] = await DeferredList(asked, consumeErrors=True)
        answers: dict[str, Mapping[str, Any]] = {}
        for one, (has_answered, answer) in zip(others, found, strict=True):
            if not has_answered:
                answer.trap(NotJoined)
            elif (answer["me"].get("id"), answer.get("cluster")) == (
                one.id,
                known.cluster_id,
            ):
                answers[one.id] = answer
        if server.consensus.leader_id is not None:
            return
        told = conclude(known.server_id, known.commit_index, members, answers)
        server.leaderless = told
        is_long = self._clock.seconds() - self._led >= LONG
        if told.reason != self._logged and (is_long or told.others_lead):
            self._logged = told.reason
            self._log.warn(
                "{id} has no leader: {reason}", id=known.server_id, reason=told.reason
            )
        if told.is_removed:
            self.on_removed()


def conclude(
    me: str,
    commit_index: int,
    members: tuple[Server, ...],
    answers: Mapping[str, Mapping[str, Any]],
) -> Leaderless:
    """
    Return why a node has no leader.

    :param me: its id.
    :param commit_index: what it knows to be committed. Who knows less may not have
        heard yet that this node is a member.
    :param members: as the node knows them.
    :param answers: the status of each other member that has answered, by its id.
    """
    for answer in answers.values():
        if not answer.get("leader") or answer.get("commit_index", 0) < commit_index:
            continue
        leader = answer["leader"].get("id")
        now = [one for one in answer.get("members", ()) if isinstance(one, dict)]
        if me in [one.get("id") for one in now]:
            return Leaderless(
                f"{leader} leads the cluster, but this node does not hear it; the Raft "
                "ports of both have to reach each other",
                others_lead=True,
            )
        return removed(me, [one for one in members if one.id in answers])
    voters = [one.id for one in members if one.is_voter]
    silent = [one for one in voters if one != me and one not in answers]
    if len(voters) - len(silent) > len(voters) // 2:
        return Leaderless(
            "a majority of the voters answers, but none of them leads; if that "
            "lasts, see their logs"
        )
    return Leaderless(
        f"there is no leader, since only {len(voters) - len(silent)} of {len(voters)} "
        f"voters can be reached, and not {', '.join(silent)}; start the others, or "
        "repair the network. If the "
        "cluster goes on at other addresses, or without this node, start it with "
        "--join ADDRESS. Only if no other node has a leader, and they are lost for "
        "good, see: hraftd recover --help"
    )
