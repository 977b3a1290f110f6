"""
What a node tells its operator about a problem with membership or recovery.

:func:`advise` words each problem in :mod:`hraftd.server.problems`. Only the status, the
log and refusals call it, usually as ``RaftServer.advise``. The advice has two rules:

- A step that gives up data comes after a backup of the nodes that may lose writes, and
  moves a data directory aside instead of deleting it.
- A step that needs a leader is mentioned only if there is one, or with that condition.

The manual quotes these messages, and ``tests/advice`` and the simulator follow them.
Errors about one option, a certificate or the disk are worded where they are raised, and
so are the prompts of ``hraftd recover``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, assert_never
from urllib.parse import quote

from hraftd.server import problems
from hraftd.server.problems import SourceRefusal

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hraftd.common.spelling import Spelling
    from hraftd.raft.configuration import Server

#: The way out of any mix of recoveries. It depends neither on the nodes' clocks, nor on
#: their releases, nor on whose log ends last.
START_OVER = (
    "start over: back up every node, since any may have writes that the others lack, "
    "by stopping it and copying its data directory; "
    "stop all nodes, recover the node whose data you want to keep with a file that "
    "lists only that node, start it, and then let the others join it with empty data "
    "directories. For the steps, see: hraftd recover --help"
)


def advise(problem: problems.Problem, spelling: Spelling) -> str:
    """
    Return what is wrong and what to do about it, in the options of a node's command.

    For ``SilentFounder``, ``ExpectedByRecovery``, ``MissingVoters`` and
    ``RemovalCommitted``, the text continues a line that the caller has begun.
    """
    match problem:
        case problems.SilentFounder(founder):
            return (
                f"restart {founder}; if its data is permanently lost, start it with an "
                "empty data directory, or start another node at its address with "
                f"{spelling.option('id')} {founder}; in both cases use the same "
                f"{spelling.founding}"
            )
        case problems.ExpectedByRecovery(address):
            return (
                f"the recovered cluster at {address}, which expects this node, "
                "instead of forming an empty one. Start this node with "
                f"{spelling.joining(address)}. To form a new cluster after all, stop "
                f"that node or remove this address from its {spelling.option('join')}, "
                "and restart this one"
            )
        case problems.MissingVoters():
            return _missing_voters(problem, spelling)
        case problems.AlreadyVoter():
            return _already_voter(problem)
        case problems.Removed(me, members):
            addresses = [it.http for it in members if it.http and it.id != me]
            return (
                "this node was removed from the cluster and is not a member any more; "
                + spelling.rejoining(addresses[0] if addresses else "ADDRESS")
            )
        case problems.RemovalCommitted():
            return spelling.rejoining()
        case problems.Moved():
            moves = _moves(problem, spelling)
            return f"there is no leader, and addresses have changed: {moves}"
        case problems.CutOff():
            return _cut_off(problem, spelling)
        case problems.OneWayLink(me, leader):
            return (
                f"{me} receives messages from the leader {leader.id} but "
                f"cannot connect to its Raft port at {leader.raft}, so it cannot "
                "forward writes or reads; check for a firewall, or, if "
                f"{leader.id} has moved, restart it with {spelling.joining()}"
            )
        case problems.NoMajority(voters, unreachable):
            return (
                f"there is no leader, because only {voters - len(unreachable)} of "
                f"{voters} voters can be reached (cannot reach "
                f"{', '.join(unreachable)}); start the other voters, or repair the "
                "network. If the other nodes have moved, or this node was removed, "
                f"restart it with {spelling.joining('ADDRESS')}. As a last resort, if "
                "no other node has a leader and the other voters are permanently lost, "
                "see: hraftd recover --help"
            )
        case problems.NoElection():
            return (
                "a majority of the voters is reachable, but none is the leader; if "
                "this persists, check their logs"
            )
        case problems.MissedRecovery():
            return _missed_recovery(problem, spelling)
        case problems.AwaitingSource():
            return _awaiting_source(problem)
        case problems.ForeignPeer():
            return _foreign_peer(problem)
        case problems.ForeignTarget():
            return _foreign_target(problem, spelling)
        case problems.KeptApart():
            return _kept_apart(problem, spelling)
        case problems.SecondCluster():
            return _second_cluster(problem, spelling)
        case problems.Claimed():
            return _claimed(problem, spelling)
        case problems.OldDirectory():
            return _old_directory(problem, spelling)
        case problems.LoneCopy(me):
            return (
                f"this node's data directory is from when {me} was the only voter, "
                "and the cluster has gone on without it. "
                f"{back_up_first([me], 'the cluster')}. Start {me} from its latest "
                f"data directory. If that is lost, run `hraftd remove {me}` on "
                "another member, and let this node join with an empty directory"
            )
        case problems.Forked():
            return _forked(problem, spelling)
        case problems.Superseded(me=me, source=source):
            return (
                f"{me} has another history than {source}, which has a leader. "
                f"{back_up_first([me], source)}. To give up the writes that only {me} "
                f"has, {_rejoining(problem, spelling)}"
            )
        case problems.ConflictingLeader(conflict):
            return (
                f"{conflict}. If the others were restored without it, keep its data, "
                "which may be the newest"
            )
        case problems.Outvoted():
            return _outvoted(problem, spelling)
        case problems.Disputed():
            return _DISPUTED
        case problems.Halted():
            return _HALTED.format(joining=spelling.joining("ADDRESS_OF_THAT_NODE"))
        case problems.Uncounted():
            return _UNCOUNTED
        case problems.Withholding(followers):
            return _WITHHOLDING.format(", ".join(followers))
        case _:
            assert_never(problem)


def advise_client(problem: problems.NoMajority | problems.NoElection) -> str:
    """Return the advice of ``hraftd status`` if no node says why it has no leader."""
    if isinstance(problem, problems.NoElection):
        return "there is no leader; if this persists, check the members' logs"
    voters = problem.voters
    return (
        f"there is no leader: {voters - len(problem.unreachable)} of {voters} voters "
        f"can be reached, but {voters // 2 + 1} are required; start more members, with "
        "their own data. If that data is permanently lost, see: hraftd recover --help"
    )


def back_up_first(at_risk: Sequence[str], kept: str) -> str:
    """Return the first step of any advice that keeps one node's data over others'."""
    names = ", ".join(at_risk)
    whose = "its address" if len(at_risk) == 1 else "the address of each"
    # A node without a leader may not know that its last entries were committed.
    return (
        f"{names} may have writes that {kept} lacks, so first back up {names}: run "
        f"`hraftd backup FILE --level none` with {whose} as --endpoint, and once a "
        "node has stopped, copy its data directory, which can have later writes"
    )


# Forming a cluster, and joining one.


def _missing_voters(problem: problems.MissingVoters, spelling: Spelling) -> str:
    if problem.has_leader:
        return f"start the missing nodes, or add other nodes with {spelling.joining()}"
    # One server's log may be outdated, so it is safe to start over only if all the
    # remaining servers report that the cluster is forming.
    return (
        "start the missing nodes, or repair the network. If they are permanently "
        "lost and every remaining node still waits or has not joined, there is no "
        "data to keep: stop all nodes, empty their data directories, and "
        "bootstrap the cluster again"
    )


def _already_voter(problem: problems.AlreadyVoter) -> str:
    me = problem.me
    if problem.is_raft_port:
        # A peer port does not remove members.
        how = f"hraftd remove --endpoint CLIENT_URL {me}"
        if problem.is_unstarted:
            how += " -- or, if it never ran, use --initial-cluster-state new"
    elif problem.is_secure:
        how = f"hraftd remove --secure DIR --endpoint {problem.target} {me}"
    else:
        how = (
            f"curl -XDELETE 'http://{problem.target}/nodes/{quote(me, safe='')}"
            "?forward' -- or use a different --id and different addresses, with an "
            "empty data directory"
        )
    caveat = ""
    if problem.leaderless_member is not None:
        caveat = (
            f"The next step needs a leader, and {problem.leaderless_member} has none: "
            "until it does, follow the advice of `hraftd status`. "
        )
    return (
        f"{me} is already a voter in that cluster, but this node has "
        "no data from it: either another node uses this id, or this node has "
        f"lost its data. {caveat}Remove the old member first, with: {how}"
    )


# Reaching the other members.


def _moves(problem: problems.Moved, spelling: Spelling) -> str:
    """List the nodes that have moved, and say how to record their new addresses."""
    me = problem.me
    moves = []
    if problem.own_addresses is not None:
        actual, recorded = problem.own_addresses
        moves.append(
            f"{me} is at {actual}, but the cluster has {recorded or 'no address'} "
            "on record for it"
        )
    for member, stranger in problem.strangers:
        moves.append(f"{stranger!r:.130} responds at the address of {member}")
    joining = spelling.joining("and the current HTTP addresses of all nodes")
    advice = (
        f"{', and '.join(moves)}; start every node that has moved with {joining}, and "
        f"start any voters that are down. {_may_be_copy(me)}"
    )
    if problem.needs_consent:
        advice += (
            ". Authentication is enabled, so a member that has not moved accepts a new "
            "address only after `etcdctl member update`, which needs a leader. If none "
            "can be elected, return to the old address first, or see: hraftd recover "
            "--help"
        )
    return advice


def _cut_off(problem: problems.CutOff, spelling: Spelling) -> str:
    me = problem.me
    if problem.moved is not None:
        advice = _moves(problem.moved, spelling)
    elif problem.listed_at is not None:
        advice = (
            f"the cluster now has {me} at {problem.listed_at!r:.130}; if another "
            "process with that id is running there, stop this one, which may be a copy "
            f"of it, and otherwise start this node with {spelling.joining()}"
        )
    else:
        advice = (
            f"each node must be able to reach the other's Raft port. {_may_be_copy(me)}"
        )
    return (
        f"{problem.leader} is the leader, but this node is not receiving its "
        f"messages; {advice}"
    )


def _may_be_copy(me: str) -> str:
    return (
        f"This node may also be a copy of {me}: if {me} is running elsewhere, stop "
        "this node instead"
    )


# Recoveries, and other clusters.


def _missed_recovery(problem: problems.MissedRecovery, spelling: Spelling) -> str:
    left_out = problem.left_out
    kept = problem.kept
    rejoin = (
        f"stop {left_out}, move its data directory aside, and start it with "
        f"{spelling.joining()}; or, if the members file of that recovery lists "
        f"{left_out}, recover it with that file instead, using hraftd 0.5.0 or later"
    )
    if problem.is_at_risk:
        return (
            f"the cluster was recovered without {left_out}, but "
            f"{back_up_first([left_out], kept)}. To keep the data of {kept}, {rejoin}. "
            f"To keep the data of {left_out} instead, {START_OVER}"
        )
    return (
        f"the cluster was recovered without {left_out}, whose data is now out of "
        f"date. Unless that recovery was a mistake, {rejoin}. If the recovery was a "
        f"mistake, {START_OVER}"
    )


def _awaiting_source(problem: problems.AwaitingSource) -> str:
    me = problem.me
    source = problem.source
    waits = f"{me} was recovered, and waits for its data from {source}"
    way_out = (
        f"{back_up_first([me], source)}. Then, if the cluster that "
        f"you want to keep has a leader, remove {me} from it, and let it "
        f"join with an empty data directory. If not, {START_OVER}"
    )
    match problem.refusal:
        case None:
            return (
                f"{waits}, which must be recovered with the same file and be running. "
                f"If {source} is running and this persists, it was recovered with "
                "another file, by a release before 0.5.0, or not at all, or it cannot "
                f"reach {me} at the address in its file. If you cannot correct "
                f"that, or {source} is permanently lost: {way_out}"
            )
        case SourceRefusal.EARLIER_RECOVERY:
            return (
                f"{waits}, but refuses it: {source} was recovered before {me} "
                "last ran in a cluster, or before another node was recovered as a "
                f"source. {way_out}"
            )
        case SourceRefusal.SHORTER_LOG:
            return (
                f"{me} has later entries than {source} had when it was recovered. "
                f"{way_out}"
            )
        case other:
            assert_never(other)


def _foreign_peer(problem: problems.ForeignPeer) -> str:
    if problem.ours is None:
        return (
            f"{problem.me} does not belong to a cluster, and has not yet asked to join "
            f"cluster {problem.theirs}"
        )
    reason = f"{problem.me} belongs to cluster {problem.ours}, not to {problem.theirs}"
    if problem.pending is not None:
        return f"{reason}: {_awaiting_source(problem.pending)}"
    if problem.left_out is None:
        return reason
    # Cluster ids do not show whose data is newer.
    return (
        f"{reason}: the cluster was recovered without {problem.left_out}; to compare "
        "their data and see what to do, run `hraftd status` with both nodes as "
        "--endpoint"
    )


def _foreign_target(problem: problems.ForeignTarget, spelling: Spelling) -> str:
    if problem.missed_recovery is not None:
        advice = _missed_recovery(problem.missed_recovery, spelling)
    else:
        advice = (
            f"{back_up_first([problem.me], problem.target_id)}; then, to switch "
            "clusters, start with an empty data directory"
        )
    return (
        f"the node at this address belongs to cluster {problem.theirs}, but this node "
        f"belongs to {problem.ours}; {advice}"
    )


def _kept_apart(problem: problems.KeptApart, spelling: Spelling) -> str:
    why = problem.cause
    if isinstance(why, problems.MissedRecovery):
        why = _missed_recovery(why, spelling)
    elif why is None:
        why = (
            "it has none of this cluster's data. Restart it with its own data "
            f"directory. If too few voters have theirs to form a majority, {START_OVER}"
        )
    return (
        f"there is no leader, and {problem.member} is running but is not part of this "
        f"cluster: {why}"
    )


def _second_cluster(problem: problems.SecondCluster, spelling: Spelling) -> str:
    return (
        f"cluster {problem.cluster_id} responds at {', '.join(problem.addresses)} "
        f"instead of cluster {problem.expected}, and the two do not share their data. "
        "The one that you give up may lose writes, so first back up the nodes of "
        "both, with `hraftd backup FILE --level none`, and decide which one to "
        "keep. Then stop all of the other cluster's nodes, move their data "
        f"directories aside, and start them with {spelling.joining()}. Keep "
        "those directories, which can have later writes than the backups. If the "
        "cluster that you keep still lists one of them as a member, remove that "
        "member first, with hraftd remove. If it has no majority without them, it "
        "cannot remove them: stop its nodes too, and use hraftd recover instead. "
        "If you intend to run both clusters, keep their addresses apart"
    )


def _claimed(problem: problems.Claimed, spelling: Spelling) -> str:
    me = problem.me
    return (
        f"{me} is a member of cluster {problem.cluster_id}, which has connected to "
        "this address, but this node has none of that cluster's data. Was it started "
        "in the wrong folder? Restart it with its own data directory. If that is lost, "
        f"run `hraftd remove {me}` against the other members, move this node's data "
        f"directory aside, and start it with {spelling.joining()}. If you are "
        "replacing that cluster on purpose, stop all of its nodes, and then restart "
        "this node or let a new one join it"
    )


# Data directories that were restored from old copies. The cluster stays down on
# purpose, so the advice has to lead to the newest data. A node cannot tell an accident
# from a deliberate rollback, so the advice also says how to keep the restored data.


def describe_old_directory(name: str, where: str) -> str:
    """Return the message for a server whose log lacks a voter's floor."""
    return (
        f"{where} runs from an old data directory, which lacks entries that {name} has "
        f"acknowledged, so it does not count as {name}"
    )


def advise_old_applicant(name: str, *, has_leader: bool) -> str:
    """Return what to do about an old data directory that asks to join as a voter."""
    if not has_leader:
        return "hraftd status says what to do"
    return (
        f"stop that node. If the latest data of {name} is lost, run `hraftd remove "
        f"{name}` while there is a leader, so that the node can join"
    )


def _old_directory(problem: problems.OldDirectory, spelling: Spelling) -> str:
    name = problem.member
    where = f"the node at the address of {name}"
    if problem.is_this_node:
        where = f"the node that calls itself {name}"
    advice = (
        f"{describe_old_directory(name, where)}. Start {name} from its latest data "
        "directory, unless that is lost. "
    )
    if problem.has_leader:
        advice += (
            f"The leader repairs a node at the address of {name}, and `hraftd "
            f"remove {name}` lets one at another address join"
        )
    elif problem.choices is None:
        advice += "The other voters can elect a leader; if they fail, see their logs"
    else:
        advice += _recovering(problem.choices, spelling) + _rolling_back(
            problem.choices
        )
    if problem.all_restored:
        # If any node was spared, the file is what keeps the copies from leading.
        everyone = ", ".join(problem.all_restored)
        advice += (
            f". But if you have unpacked a backup on every node ({everyone}), "
            "hraftd.sqlite3-floors may be left over: stop all nodes, delete that "
            "file on each, and start them"
        )
    if problem.has_etcd_flags:
        advice += (
            ". If you meant to go back to a snapshot, stop all members, copy their "
            "data directories, and restore it with a new --initial-cluster-token"
        )
    return advice


def _forked(problem: problems.Forked, spelling: Spelling) -> str:
    me = problem.me
    choices = problem.choices
    advice = (
        f"entries that {choices.newest.id} knows to be committed are missing on "
        f"{', '.join(problem.lacking) or 'the last leader'}, as happens after a "
        f"restore from old copies. {_recovering(choices, spelling)}. That undoes any "
        "writes since the restore"
    )
    if problem.serving is None:
        return advice + _rolling_back(choices)
    return (
        f"{advice}. Conversely, {back_up_first([me], problem.serving)}. To keep the "
        f"restored data instead, {_rejoining(problem, spelling)}. That gives up the "
        f"writes that only {me} has"
    )


def _recovering(choices: problems.RecoveryChoices, spelling: Spelling) -> str:
    """Name the node to continue from, and say how to recover from that node."""
    source = choices.newest.id
    first = ""
    if choices.silent:
        first = (
            f"First start {', '.join(choices.silent)} if you can, and check the "
            "status there: a node that does not respond may have newer data. "
        )
    steps = "; ".join(spelling.recovery_steps(source))
    if at_risk := choices.newest.at_risk:
        backup = back_up_first(at_risk, source)
        return f"{first}{backup}. Then, to continue from {source}: {steps}"
    return (
        f"{first}Of the nodes that respond, {source} has the newest data. To "
        f"continue from it: {steps}"
    )


def _rolling_back(choices: problems.RecoveryChoices) -> str:
    """Return the sentences to append on finishing a deliberate rollback, if any."""
    copy = choices.rollback
    if copy is None:
        return ""
    advice = (
        f". To keep the restored data instead, follow those steps with {copy.id} in "
        f"place of {choices.newest.id}, and add --despite-newer"
    )
    if copy.at_risk:
        advice += f". In that case, {back_up_first(copy.at_risk, copy.id)}"
    return advice


def _rejoining(
    problem: problems.Forked | problems.Superseded, spelling: Spelling
) -> str:
    """Say how this node gives up its data, and joins the nodes with a leader."""
    me = problem.me
    if problem.is_listed:
        leave = (
            f"stop {me}, run `hraftd remove {me}` on another member, and move the "
            f"data directory of {me} aside"
        )
    else:
        leave = f"stop {me} and move its data directory aside"
    return f"{leave}; {spelling.rejoining()}"


# Replicas that differ.

_DISPUTED = (
    "the replicas differ, and no majority of the voters agrees on the data so far. "
    "Back up each node now, with `hraftd backup FILE --level none --endpoint ADDRESS`, "
    "because a node that falls behind is given the leader's data. Then start any voter "
    "that is down, replace any node that refuses requests, and finish any upgrade"
)

_HALTED = (
    "the replicas differ, and no majority of the voters agrees on the data, so this "
    "node refuses requests. Start any voter that is down, since it may decide the "
    "matter. Otherwise choose a copy: compare the nodes with `hraftd list --level "
    "none --endpoint ADDRESS`, stop all nodes, and run `hraftd recover DATA_DIR` on "
    "the node that you trust. Start that node, move the others' data directories "
    "aside, and start each of them with {joining}"
)

_UNCOUNTED = (
    "this node's data may be a copy of another node's, so it cannot help to outvote a "
    "node until a comparison confirms it. Start any member that is down, or remove "
    "it if it is lost, and upgrade any that runs an earlier release"
)

_WITHHOLDING = (
    "this node leads although it is outvoted, and withholds its snapshot from {}. "
    "Before you replace it, start the voters that are down, so that one can take over. "
    "If they are lost, stop all nodes, and run `hraftd recover` on this one, which "
    "keeps its wrong data, or on another, which loses the latest writes. For the "
    "steps, see: hraftd recover --help"
)


def _outvoted(problem: problems.Outvoted, spelling: Spelling) -> str:
    me = problem.me
    others = endpoints_of_others(problem.members, me)
    move = f"move {problem.data_dir} aside, " if problem.data_dir else ""
    return (
        f"the data of {me} differs from the majority's, so it refuses requests. To "
        "replace it, first start or replace any voter that is down. Then stop "
        f"this node, run `hraftd remove {me} --endpoint {others}`, {move}"
        f"and start it with {spelling.joining(others)}"
    )


def endpoints_of_others(members: Sequence[Server], me: str) -> str:
    """
    Return a value for ``--endpoint`` that works after the member ``me`` has stopped.

    Members with etcd's client URLs may have none yet, or share one with ``me``.
    """
    unusable = {"", *(one.http for one in members if one.id == me)}
    addresses = [one.http for one in members if one.http not in unusable]
    return ",".join(addresses) or "ADDRESS_OF_ANOTHER_MEMBER"
