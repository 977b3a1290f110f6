"""
What to tell the operator when nodes run from restored data directories.

The cluster stays down on purpose, so the advice has to lead to the newest data. It
never deletes a directory, and mentions a step that needs a leader only if there is one.
A node cannot tell an accident from a deliberate rollback, so the advice also says how
to keep the restored data.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.server.identity.cluster_ids import back_up_first
from hraftd.server.identity.comparison import LogRanking
from hraftd.server.identity.floors import describe_lone_copy, describe_old_directory
from hraftd.server.identity.lineage import are_apart

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from hraftd.gateway.status import NodeStatus
    from hraftd.server.identity.lineage import LogSummary
    from hraftd.server.raft_server import RaftServer


class RestoreAdvice:
    """The advice of a node without a leader, given the statuses of the others."""

    def __init__(
        self,
        server: RaftServer,
        answers: Mapping[str, NodeStatus],
        all_logs: Mapping[str, LogSummary],
    ) -> None:
        """
        Compare this node's data with that of the others.

        :param answers: the statuses of the members that are in this node's cluster.
        :param all_logs: the logs at all members' addresses, whatever their cluster.
        """
        self._server = server
        self._me = server.server_id
        self._logs = {name: it.log for name, it in answers.items()}
        self._logs[self._me] = server.lineage.summary()
        self._ranking = LogRanking({**all_logs, **self._logs})
        self._source = self._ranking.best(self._logs)
        self._with_leader = {name for name, it in answers.items() if it.leader}
        #: Whether a cluster with a leader has this node as a member.
        self._is_listed = any(
            answers[name].member(self._me) for name in self._with_leader
        )
        listed = {*server.configuration.by_id}
        if self._source in answers:
            # An old copy may not know all members.
            listed |= {member.id for member in answers[self._source].members}
        self._silent = sorted(listed - self._logs.keys())

    def about_fork(self) -> str | None:
        """Return the advice if the nodes have different histories."""
        logs = self._logs
        source = self._source
        me = self._me
        if self._server.voter_floors.is_lone_copy:
            return describe_lone_copy(me)
        others = {
            name: log
            for name, log in logs.items()
            if name != source and are_apart(logs[source], log)
        }
        if not others and not logs[me].is_withdrawn:
            return None
        rejoin = self._rejoining()
        if source != me and source in self._with_leader:
            if me not in others:
                return None
            return (
                f"{me} has another history than {source}, which has a leader. "
                f"{back_up_first([me], source)}. To give up the writes that only {me} "
                f"has, {rejoin}"
            )
        advice = (
            f"entries that {source} knows to be committed are missing on "
            f"{', '.join(sorted(others)) or 'the last leader'}, as happens after a "
            f"restore from old copies. {self._steps()}. That undoes any writes since "
            "the restore"
        )
        if not others:
            return advice
        if serving := self._with_leader & others.keys():
            return (
                f"{advice}. Conversely, "
                f"{back_up_first([me], min(serving))}. To keep the restored data "
                f"instead, {rejoin}. That gives up the writes that only {me} has"
            )
        return f"{advice}. {self._keeping_copies(others)}"

    def about_old_directories(self) -> str | None:
        """Return the advice if voters lack entries that they have acknowledged."""
        server = self._server
        logs = self._logs
        me = self._me
        old = {name for name, log in logs.items() if log.is_old}
        old.update(server.voter_floors.old_directories)
        old &= server.configuration.voter_ids
        if me in old:
            name = me
            where = f"the node that calls itself {me}"
        elif old and not self._with_leader:
            name = min(old)
            where = f"the node at the address of {min(old)}"
        else:
            return None
        advice = (
            f"{describe_old_directory(name, where)}. Start {name} from its latest data "
            "directory, unless that is lost. "
        )
        if self._with_leader:
            advice += (
                f"The leader repairs a node at the address of {name}, and `hraftd "
                f"remove {name}` lets one at another address join"
            )
        elif server.configuration.is_majority(logs.keys() - old):
            advice += (
                "The other voters can elect a leader; if they fail, see their logs"
            )
        else:
            advice += self._steps()
            if self._source not in old and (copies := old & logs.keys()):
                advice += f". {self._keeping_copies(copies)}"
        if self._source in old and not self._with_leader:
            # If any node was spared, the file is what keeps the copies from leading.
            everyone = ", ".join(sorted([*logs, *self._silent]))
            advice += (
                f". But if you have unpacked a backup on every node ({everyone}), "
                "hraftd.sqlite3-floors may be left over: stop all nodes, delete that "
                "file on each, and start them"
            )
        if server.consensus.has_client_urls:
            advice += (
                ". If you meant to go back to a snapshot, stop all members, copy their "
                "data directories, and restore it with a new --initial-cluster-token"
            )
        return advice

    def _steps(self) -> str:
        """Name the node to continue from, and say how to recover from it."""
        source = self._source
        first = ""
        if self._silent:
            first = (
                f"First start {', '.join(self._silent)} if you can, and check the "
                "status there: a node that does not respond may have newer data. "
            )
        steps = "; ".join(self._server.spelling.recovery_steps(source))
        if at_risk := self._ranking.at_risk(source):
            backup = back_up_first(at_risk, source)
            return f"{first}{backup}. Then, to continue from {source}: {steps}"
        return (
            f"{first}Of the nodes that respond, {source} has the newest data. To "
            f"continue from it: {steps}"
        )

    def _rejoining(self) -> str:
        """Say how this node gives up its data, and joins the nodes with a leader."""
        me = self._me
        if self._is_listed:
            leave = (
                f"stop {me}, run `hraftd remove {me}` on another member, and move the "
                f"data directory of {me} aside"
            )
        else:
            leave = f"stop {me} and move its data directory aside"
        return f"{leave}; {self._server.spelling.rejoining()}"

    def _keeping_copies(self, copies: Iterable[str]) -> str:
        """Say how to finish a deliberate rollback, given the restored nodes."""
        copy = self._ranking.best(copies)
        advice = (
            f"To keep the restored data instead, follow those steps with {copy} in "
            f"place of {self._source}, and add --despite-newer"
        )
        if at_risk := self._ranking.at_risk(copy):
            advice += f". In that case, {back_up_first(at_risk, copy)}"
        return advice
