"""
The rules of step 8: adding and removing one server at a time (dissertation 4.1, 4.2).

The earlier steps' rules count every majority in the server's latest configuration.
These rules check how configurations follow each other, and that snapshots keep them.
"""

from collections.abc import Iterator
from itertools import pairwise

from hraftd.course.judging.commits import Commits
from hraftd.course.judging.rules import Broken, Remark
from hraftd.course.judging.snapshots import snapshots_in
from hraftd.course.judging.turns import (
    LEADER_REQUESTS,
    Disk,
    Turn,
    label,
    label_members,
    label_snapshot,
    rosters_of,
)
from hraftd.raft.messages import Entry

#: A host never asks for fewer, so no server has to be a majority by itself.
MIN_MEMBERS = 2

RULES = {
    "one server": """Election Safety (dissertation 4.1). A configuration differs from
        the one before it in the log by a single server, so that any majority of one
        overlaps any majority of the other.""",
    "one change": """Election Safety (dissertation 4.1). A leader begins a change only
        when the previous one is committed. Otherwise some servers may be two changes
        behind, and have a majority that does not overlap the leader's.""",
    "own term": """Leader Completeness (a correction of dissertation 4.1). A leader
        begins a change only when it has committed an entry of its own term. Until then,
        another server may be elected with an earlier leader's uncommitted change. The
        two configurations differ by two servers, so their majorities need not overlap,
        and committed entries can be overwritten.""",
    "members": """Log compaction (dissertation 5.1). A snapshot holds the configuration
        as of its last entry. A later one stays in the log, where it may be deleted.""",
}

#: The rules that depend on who is counted.
_COUNTING_RULES = ("majority", "replicas", "figure 8", "read", "one server", "error")

_LATEST = """A server uses the latest configuration in its log at once, whether or not
    it is committed, and counts only its members (dissertation 4.1)."""
_IN_SNAPSHOT = """If its log has no configuration, a server uses its snapshot's, also
    after a restart or an InstallSnapshot (dissertation 5.1)."""
_DELETED = """{} has deleted {}. A server then falls back on the previous configuration
    (dissertation 4.1)."""
_NOT_A_MEMBER = """{} is not a member. It may lead until its removal is committed, but
    does not count itself, in elections, commits or reads (dissertation 4.2.2)."""
_PROGRESS = """A leader replicates to a new member as soon as it appends the change. A
    server votes and accepts entries whatever its own configuration says, since that may
    be out of date (dissertation 4.1)."""
_LEAVING = """A server starts elections until it knows that its removal is committed,
    since it may have the only log that can win (dissertation 4.2.2)."""


class MembershipRules:
    """Checks the configurations of one history."""

    def __init__(self, commits: Commits, founders: frozenset[str]) -> None:
        self._commits = commits
        self._founders = founders
        #: The index and term of every entry that has changed a configuration.
        self._changes: set[tuple[int, int]] = set()
        #: By server: the entry of a configuration that it deleted, until the next one.
        self.deleted: dict[str, Entry] = {}

    def committed(self, index: int | None = None) -> frozenset[str]:
        """Return the members as of a committed entry, by default the last."""
        return rosters_of(self._founders, self._commits.log[:index])[-1].members

    def check(self, turn: Turn, old: Disk) -> None:
        """Raise :exc:`Broken` if a turn, which began with ``old``, breaks a rule."""
        me = turn.event.server
        disk = turn.disk
        for verb, snapshot in snapshots_in(turn, old):
            members = self.committed(snapshot.last_index)
            if snapshot.last_index and snapshot.members != members:
                action = f"{me} {verb} a {label_snapshot(snapshot)}"
                found, expected = map(label_members, (snapshot.members, members))
                reason = f"{action} with the members {found}, instead of {expected}."
                raise Broken("members", reason, "on_compact")
        if disk.rosters != old.rosters:
            self.deleted.pop(me, None)
            if old.rosters[-1] not in disk.rosters:
                self.deleted[me] = old.log[old.rosters[-1].index - 1]
            self._check_changes(me, disk.log)
        for sent in turn.sent:
            # A leader may send entries before it saves them (dissertation 10.2.1).
            entries = sent.request.entries if sent.kind == "AppendEntries" else ()
            if entries and entries[-1].index > len(disk.log):
                self._check_changes(me, disk.log[: entries[0].index - 1] + entries)

    def _check_changes(self, me: str, log: tuple[Entry, ...]) -> None:
        """Check each change in a log that is new, and which this server has made."""
        for previous, roster in pairwise(rosters_of(self._founders, log)):
            entry = log[roster.index - 1]
            if (entry.index, entry.term) in self._changes:
                continue
            self._changes.add((entry.index, entry.term))
            action = f"{me} appends {label(entry)}"
            # If it has applied an entry too early, the commit is the mistake to tell.
            proven = max(self._commits.proven[me], self._commits.last_applied[me])
            if previous.index > proven:
                pending = label(log[previous.index - 1])
                raise Broken("one change", f"{action} before {pending} is committed.")
            if all(it.term < entry.term for it in log[:proven]):
                own = f"an entry of term {entry.term}"
                raise Broken("own term", f"{action} before it has committed {own}.")
            if len(previous.members ^ roster.members) > 1:
                reason = f"{action} after {label_members(previous.members)}."
                raise Broken("one server", reason)
            if not roster.members or not roster.members <= self._commits.proven.keys():
                raise Broken("error", f"{action}, which must name existing servers.")

    def remark(self, turn: Turn) -> Remark | None:
        """Return a safe mistake of a server that has removed itself (4.2.2)."""
        me = turn.event.server
        rosters = turn.disk.rosters
        is_leaving = (
            len(rosters) > 1 and me in rosters[-2].members - rosters[-1].members
        )
        if turn.event.kind != "timer" or not is_leaving:
            return None
        is_leading = any(sent.kind in LEADER_REQUESTS for sent in turn.sent)
        if is_leading and rosters[-1].index <= self._commits.last_applied[me]:
            return "a leader stays after its removal is committed", "count_replicas"
        return None

    def reminders(self, rule: str, disks: dict[str, Disk]) -> Iterator[str]:
        """Yield what to remember about a broken rule, given the culprits' disks."""
        if rule == "progress" and self._changes:
            yield f"{_LATEST} {_PROGRESS}"
            if any(name in self.committed() - disks[name].members for name in disks):
                yield _LEAVING
            if any(map(_has_members_in_snapshot, disks.values())):
                yield _IN_SNAPSHOT
            deleted = [(it, self.deleted[it]) for it in disks if it in self.deleted]
            yield from (_DELETED.format(name, label(entry)) for name, entry in deleted)
        if rule not in _COUNTING_RULES:
            return
        for name, disk in disks.items():
            is_member = name in disk.members
            if is_member and not self._changes:
                continue
            latest = f"{name}'s configuration is {label_members(disk.members)}."
            if name in self.deleted:
                yield f"{latest} {_DELETED.format(name, label(self.deleted[name]))}"
            elif _has_members_in_snapshot(disk):
                yield f"{latest} {_IN_SNAPSHOT}"
            else:
                yield f"{latest} {_LATEST}"
            if not is_member:
                yield _NOT_A_MEMBER.format(name)


def _has_members_in_snapshot(disk: Disk) -> bool:
    """Return whether the latest change has been compacted."""
    return 0 < disk.rosters[-1].index <= disk.saved.snapshot.last_index
