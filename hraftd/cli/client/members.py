"""The cluster management commands: status, nodes, remove and transfer."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import evolve, frozen

from hraftd.cli.client.authorities import missed_steps
from hraftd.cli.client.survey import Survey, are_unrelated, endpoint_addresses
from hraftd.cli.exit_codes import DONE, FAILED, UNAVAILABLE, CommandError
from hraftd.cli.output import count_keys
from hraftd.common.spelling import EITHER, NATIVE
from hraftd.node.status import ListedCluster, ListedMember, NodeStatus
from hraftd.server.advice import advise, advise_client, back_up_first
from hraftd.server.identity.comparison import LogRanking
from hraftd.server.identity.other_clusters import is_another
from hraftd.server.problems import without_leader

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Container, Iterable, Iterator, Mapping, Sequence

    from hraftd.cli.output import Screen
    from hraftd.client import Client
    from hraftd.server.identity.lineage import LogSummary

#: Milliseconds without a response after which a voter is reported as silent.
_SILENT_MS = 500

#: The fields of a status on which all members must agree, and the warning otherwise.
_DIFFERENCES = {
    "users": "have different users; copy the users file to every node",
    "admin_passwords": (
        "have different admin passwords; copy admin.password to every node"
    ),
    "trusted_cas": (
        "trust different certificate authorities; copy the latest ca.pem to every node"
    ),
    "issuing_ca": (
        "have certificates from different authorities; copy the latest ca.key to "
        "every node"
    ),
}


@frozen
class _Member:
    """A member with its own status, or with the reason why it has none."""

    #: The member as another node lists it.
    listed: ListedMember
    status: NodeStatus | None = None
    #: The status as it was sent, which ``--json`` prints.
    document: Mapping[str, Any] | None = None
    error: str | None = None
    #: The number of entries in the leader's log that this member has not stored.
    lag: int | None = None
    #: The time since the leader last heard from this member.
    last_contact_ms: int | None = None
    version: str | None = None

    @classmethod
    def at(cls, address: str, listed: ListedMember, survey: Survey) -> _Member:
        """Return a member that has responded at an address."""
        own = survey.statuses[address]
        return cls(listed, own, survey.documents[address], version=own.version)

    @property
    def id(self) -> str:
        return self.listed.id

    def seen_by(self, leader: NodeStatus) -> _Member:
        """Add what only the leader knows, which has listed this member."""
        stored = self.listed.match_index
        return evolve(
            self,
            lag=None if stored is None else leader.last_log_index - stored,
            last_contact_ms=self.listed.last_contact_ms,
            version=self.version or self.listed.version,
        )

    def to_json(self) -> dict[str, object]:
        return {
            "id": self.id,
            "http": self.listed.http,
            "suffrage": self.listed.suffrage,
            "reachable": self.status is not None,
            "error": self.error,
            "status": self.document,
            "role": self.status and self.status.role,
            "lag": self.lag,
            "last_contact_ms": self.last_contact_ms,
            "version": self.version,
        }


async def status(client: Client, options: Namespace, screen: Screen) -> int:
    """
    Show each member's status.

    :raises CommandError: if there is no leader, or if ``--check`` finds a warning.
    """
    survey = await Survey.of_endpoints(client, options, screen)
    endpoints = survey.ranked()
    seen = survey.statuses[endpoints[0]]
    # Members of other recoveries may have data that must be compared, or a leader.
    related = [
        own
        for own in survey.statuses.values()
        if not are_unrelated(seen.cluster, own.cluster)
    ]
    await survey.query(one.http for own in related for one in own.members if one.http)
    seen_at = endpoints[0]
    if not seen.leader:
        seen_at = _serving_relative(survey, seen) or seen_at
        seen = survey.statuses[seen_at]
    members = await _query_all(survey, seen.members, seen.cluster, endpoints)
    leader = _leader(members)
    if leader is not None:
        # The leader has the latest list of members.
        members = await _query_all(survey, leader.members, seen.cluster, endpoints)
        members = [member.seen_by(leader) for member in members]
    elif not members:
        # The node itself is not a member: it was removed, or has not joined yet.
        members = [_Member.at(seen_at, ListedMember(seen.me.id, http=""), survey)]
    term, named = max(
        ((own.term, own.leader.id) for own in _statuses(members) if own.leader),
        default=(seen.term, None),
    )
    others = survey.other_clusters(seen.cluster)
    warnings = _warnings(leader, term, named, members, survey.untrusted)
    warnings += missed_steps(options.secure, _statuses(members))
    if named is not None:
        warnings += _leaderless_nodes(survey, seen.cluster)
    is_native = all(own.etcd_flags is False for own in survey.statuses.values())
    for other in others:
        advice = advise(other.instead_of(seen.cluster), NATIVE if is_native else EITHER)
        warnings.append(f"second cluster: {advice}")
    errors = _endpoint_errors(survey, options, members)
    notes = [survey.describe_error(address) for address in errors]
    if leader is not None and leader.failures_tolerated == 0:
        explanation, is_fault = _explain_no_tolerance(leader)
        if is_fault:
            warnings.insert(0, explanation)
        else:
            notes.append(explanation)
    if options.json:
        document = {
            "cluster": seen.cluster,
            "leader": named,
            "term": term,
            "failures_tolerated": leader and leader.failures_tolerated,
            "members": [member.to_json() for member in members],
            "other_clusters": [ListedCluster.of(it).to_json() for it in others],
            "endpoint_errors": errors,
        }
        screen.json(document)
    else:
        screen.line(_heading(seen, has_errors=bool(errors)))
        _show(screen, leader, term, named, members)
        if named is None or others:
            for line in _compare_data(survey, seen.cluster, has_leader=bool(named)):
                screen.line(line)
        for warning in (*notes, *warnings):
            screen.line(warning)
    if named is None:
        raise CommandError(UNAVAILABLE, seen.leaderless or _leaderless_advice(members))
    if options.check and warnings:
        more = f" (and {len(warnings) - 1} more)" if len(warnings) > 1 else ""
        raise CommandError(FAILED, f"the check failed: {warnings[0]}{more}")
    return DONE


def _statuses(members: Iterable[_Member]) -> list[NodeStatus]:
    """Return the statuses of the members that have responded."""
    return [member.status for member in members if member.status is not None]


def _endpoint_errors(
    survey: Survey, options: Namespace, members: Sequence[_Member]
) -> dict[str, str]:
    """Return the errors of the given endpoints, unless a member's row has them."""
    shown = {(member.listed.http, member.error) for member in members}
    return {
        address: error
        for address in endpoint_addresses(options)
        if (error := survey.errors.get(address)) and (address, error) not in shown
    }


def _serving_relative(survey: Survey, seen: NodeStatus) -> str | None:
    """
    Return the address of a node that has a leader, in a recovery of the seen cluster.

    The endpoints may all be former members, or a node that was recovered by mistake.
    """
    serving = {
        address: own.cluster
        for address in survey.ranked()
        if (own := survey.statuses[address]).leader
        and not are_unrelated(seen.cluster, own.cluster)
    }
    if not seen.cluster or seen.cluster in serving.values():
        return None
    return next(iter(serving), None)


def _compare_data(
    survey: Survey, cluster_id: str | None, *, has_leader: bool
) -> Iterator[str]:
    """Say which node to continue from, and whose writes that could lose."""
    logs: dict[str, LogSummary] = {}
    candidates = []
    for address in survey.ranked():
        own = survey.statuses[address]
        name = own.me.id
        is_member = own.member(name) is not None
        if logs.get(name, own.log) != own.log:
            name = f"{name} at {address}"
        logs[name] = own.log
        is_related = own.cluster and not are_unrelated(cluster_id, own.cluster)
        is_serving = own.leader and own.cluster == cluster_id
        if is_member and (is_serving if has_leader else is_related):
            candidates.append(name)
    if not candidates:
        return
    ranking = LogRanking(logs)
    best = ranking.best(candidates)
    if at_risk := ranking.at_risk(best):
        yield f"To continue from {best}: {back_up_first(at_risk, best)}"
    elif not has_leader:
        yield f"Newest data: {best}, of the members that respond"


def _leaderless_advice(members: Sequence[_Member]) -> str:
    """Return generic advice for a cluster without a leader."""
    voters = [member for member in members if member.listed.is_voter]
    unreachable = [voter.id for voter in voters if voter.status is None]
    return advise_client(without_leader(len(voters), unreachable))


async def _query_all(
    survey: Survey,
    named: Sequence[ListedMember],
    cluster_id: str | None,
    endpoints: Sequence[str],
) -> list[_Member]:
    """
    Request the status of the given members concurrently.

    :param endpoints: the endpoints that have responded, the most authoritative first.
        They stand in for a member that does not respond at its advertised address,
        because it may be reachable only at the address that the user gave.
    """
    addresses = [one.http for one in named if one.http]
    await survey.query(addresses)
    given = {
        own.me.id: address
        for address in reversed(endpoints)
        if (own := survey.statuses[address]).cluster == cluster_id
    }
    members = []
    for one in named:
        error = _why_unreachable(survey, one, cluster_id)
        address = one.http if error is None else given.get(one.id)
        if address:
            members.append(_Member.at(address, one, survey))
            continue
        if one.http and addresses.count(one.http) > 1:
            error = "it shares its address; add one of its own to --endpoint"
        members.append(_Member(one, error=error))
    return members


def _why_unreachable(
    survey: Survey, member: ListedMember, cluster_id: str | None
) -> str | None:
    """Return why a member's status is not available at its address, if it is not."""
    if not member.http:
        return "its HTTP address is not known"
    found = survey.statuses.get(member.http)
    if found is None:
        return survey.errors[member.http]
    if found.me.id != member.id:
        return f"a different node ({found.me.id}) is running at this member's address"
    if is_another(cluster_id or "", found.cluster or ""):
        # Its term and its role mean nothing in this cluster.
        return "the node at this address belongs to another cluster"
    if not found.cluster:
        return "the node at this address has none of the member's data"
    return None


def _leader(members: Iterable[_Member]) -> NodeStatus | None:
    """Return the status of the member that claims leadership in the highest term."""
    leading = [own for own in _statuses(members) if own.role == "leader"]
    return max(leading, key=lambda status: status.term, default=None)


def _heading(seen: NodeStatus, *, has_errors: bool) -> str:
    """Name the cluster. An endpoint that has given no status may belong to one."""
    nameless = "Cluster unknown" if has_errors else "No cluster yet"
    cluster = f"Cluster {seen.cluster}" if seen.cluster else nameless
    application = seen.application
    return f"{cluster}, replicating {application}" if application else cluster


def _show(
    screen: Screen,
    leader: NodeStatus | None,
    term: int,
    named: str | None,
    members: Sequence[_Member],
) -> None:
    answering = f"{len(_statuses(members))} of {len(members)}"
    # Older nodes do not report how many failures the cluster tolerates.
    tolerated = leader and leader.failures_tolerated
    more = "" if tolerated is None else f"; can lose {tolerated or 'no'} more"
    screen.line(
        f"Leader: {named or 'none'}, term {term}; {answering} members reachable{more}"
    )
    rows: list[tuple[object, ...]] = []
    for member in members:
        leads = member.id == named
        own = member.status
        expected_role = "leader" if leads else member.listed.suffrage
        contact = member.last_contact_ms
        rows.append(
            (
                "*" if leads else "",
                member.id,
                own.role if own else expected_role,
                member.listed.http or None,
                own and own.term,
                own and own.last_applied,
                member.lag,
                None if contact is None else _ago(contact),
                count_keys(own.keys) if own else "unreachable",
            )
        )
    screen.table(
        ("", "ID", "ROLE", "HTTP", ">TERM", ">APPLIED", ">LAG", ">CONTACT", "STATE"),
        rows,
    )
    screen.line(_versions(members))


def _warnings(
    leader: NodeStatus | None,
    term: int,
    named: str | None,
    members: Sequence[_Member],
    untrusted: Container[str],
) -> list[str]:
    """Return the warnings about the cluster's members."""
    lines = _slow_parts(members, leader) + _member_warnings(members, untrusted)
    if any(one.id == named and one.status is None for one in members):
        by = [
            own.me.id for own in _statuses(members) if own.leader and own.term == term
        ]
        lines.append(
            f"{named} is the leader according to {', '.join(by)}, but its own "
            "status is unavailable"
        )
    return lines


def _versions(members: Iterable[_Member]) -> str:
    """Return a line that says which version of hraftd each member runs."""
    by_version: dict[str, list[str]] = {}
    for member in members:
        by_version.setdefault(member.version or "unknown", []).append(member.id)
    return "Version: " + "; ".join(
        f"{version} on {', '.join(names)}" for version, names in by_version.items()
    )


def _leaderless_nodes(survey: Survey, cluster_id: str | None) -> list[str]:
    """Return why nodes have no leader, including endpoints that are not members."""
    return sorted(
        {
            f"{own.me.id}: {own.leaderless}"
            for own in survey.statuses.values()
            if own.leaderless and not are_unrelated(cluster_id, own.cluster)
        }
    )


def _slow_parts(members: Iterable[_Member], leader: NodeStatus | None) -> list[str]:
    """
    Return a message for each disk or network link that is reported to be slow.

    If several members report the same slow disk, the leader's report is used.
    """
    lines: dict[tuple[str, ...], str] = {}
    for own in filter(None, (*_statuses(members), leader)):
        for slow in own.slow:
            other_end = own.me.id if slow.part == "link" else ""
            lines[slow.id, other_end] = f"slow {slow.part}: {slow.message}"
    return list(lines.values())


def _member_warnings(
    members: Sequence[_Member], untrusted: Container[str] = ()
) -> list[str]:
    """
    Return warnings about members that are unreachable or have insecure settings.

    Further warnings are added if the members' credentials differ.

    :param untrusted: see :attr:`.Survey.untrusted`.
    """
    lines = []
    uses_ca_key = any(own.issuing_ca for own in _statuses(members))
    for member in members:
        weaknesses = member.status.weaknesses if member.status else ()
        error = member.error
        if uses_ca_key and error and member.listed.http in untrusted:
            # It may have missed a step, and its status can no longer be compared.
            error += (
                ". If you are replacing the authority, also copy the latest ca.pem and "
                f"ca.key to {member.id}"
            )
        reported = filter(None, (error, *weaknesses))
        lines += [f"{member.id}: {problem}" for problem in reported]
    for field, difference in _DIFFERENCES.items():
        # Users that the cluster keeps differ only while a member lags.
        is_replicated = field == "users" and any(
            own.users_revision for own in _statuses(members)
        )
        if not is_replicated and (names := _differing(members, field)):
            lines.append(f"{names} {difference}")
    return lines


def _differing(members: Iterable[_Member], field: str) -> str:
    """Name the members, the largest group last, if a field of their status differs."""
    groups: dict[object, list[str]] = {}
    for member in members:
        # Older nodes do not report their credentials.
        if member.status and (value := getattr(member.status, field)) is not None:
            groups.setdefault(value, []).append(member.id)
    if len(groups) <= 1:
        return ""
    *few, most = sorted(groups.values(), key=len)
    return f"{', '.join(name for names in few for name in names)} and {', '.join(most)}"


def _explain_no_tolerance(leader: NodeStatus) -> tuple[str, bool]:
    """
    Explain why the cluster cannot tolerate another failure, and whether it is a fault.

    The number of voters is the operator's choice.
    """
    voters = [one for one in leader.members if one.is_voter]
    hung = [one.id for one in leader.slow if one.problem == "hung_disk"]
    silent = [
        one.id
        for one in voters
        if one.id not in (leader.me.id, *hung)
        and (one.last_contact_ms is None or one.last_contact_ms >= _SILENT_MS)
    ]
    if silent:
        why = f"the leader has not heard from {', '.join(silent)}"
    elif len(voters) > 2:
        why = "some voters are lagging behind the leader"
    else:
        plural = "" if len(voters) == 1 else "s"
        why = f"the cluster has only {len(voters)} voter{plural}"
    is_fault = bool(silent) or len(voters) > 2
    return f"no further failures can be tolerated, because {why}", is_fault


def _ago(milliseconds: int) -> str:
    for unit, size in (("h", 3_600_000), ("min", 60_000), ("s", 1_000)):
        if milliseconds >= size:
            return f"{milliseconds // size} {unit} ago"
    return f"{milliseconds} ms ago"


async def nodes(client: Client, options: Namespace, screen: Screen) -> int:
    """Print the cluster's members, as seen by the node that handles the request."""
    content = await client.nodes()
    if reason := content.get("leaderless"):
        screen.error(f"this list may be out of date; {content['me']} says: {reason}")
    if options.json:
        screen.json(content["nodes"])
        return DONE
    rows = [
        (
            "*" if one["role"] == "leader" else "",
            *(one["id"], one["role"], one["suffrage"], one["http"] or None),
            *(one["raft"] or None, "yes" if one["reachable"] else "no"),
        )
        for one in content["nodes"]
    ]
    linked = f"LINKED TO {content['me']}"
    screen.table(("", "ID", "ROLE", "SUFFRAGE", "HTTP", "RAFT", linked), rows)
    return DONE


async def remove(client: Client, options: Namespace, screen: Screen) -> int:
    """Remove a member from the cluster."""
    index = await client.remove(options.id, force=options.force)
    if options.json:
        screen.json({"id": options.id, "index": index})
    else:
        screen.line(
            f"{options.id} is no longer a member; stop it if it is still running, "
            "and keep it stopped, because a restart may add it again"
        )
    return DONE


async def transfer(client: Client, options: Namespace, screen: Screen) -> int:
    """Transfer leadership, and print the new leader if it is known."""
    leader = await client.transfer(options.id)
    if options.json:
        screen.json({"leader": leader and leader.id})
    elif leader is None:
        screen.line("done; run hraftd status to see the new leader")
    else:
        screen.line(f"Leader: {leader.id}, term {leader.term}")
    return DONE
