"""
Compares the checksums that members report, to detect diverged copies.

All members take a checkpoint at the same position in the journal, and report their
inventories (:mod:`hraftd.replicated.encoding.inventories`) in their next batch. Each
member compares these reports with its own, in the paths that they have in common.
Earlier releases report under other keys, so their copies are not compared.

The reports are stored in the journal. A member that replays the journal after a restart
therefore also compares its rebuilt copy with the checksums that it and the other
members reported originally.

As in :mod:`hraftd.server.monitoring.replica_checks`, only *independent replicas* count
towards a majority. A member that has loaded another member's checkpoint has copied any
fault in it, so the member counts as independent only when it agrees with a majority of
independent replicas, or with every member. The two checks differ in one rule: there, a
nonvoter can second a sole voter, whereas here only voters count.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

from attrs import Factory, define

from hraftd.replicated.upgrades.edits import differences

if TYPE_CHECKING:
    from collections.abc import Collection

    from hraftd.replicated.upgrades.edits import Report


def _is_independent(member: str, report: Report) -> bool:
    return report.source in ("", member)


def _is_majority(count: int, voters: Collection[str]) -> bool:
    # A single voter is a majority, but its word is no better than this member's.
    return count > max(len(voters) / 2, 1)


@define(eq=False)
class ChecksumReports:
    """Compares this member's latest checksums with those reported in the journal."""

    _member: str
    _application: str
    #: The checksums of this member's latest checkpoint, which it sends to the others.
    own: Report | None = None
    #: The checksums that are compared. They are newer if a checkpoint has failed since.
    _latest: Report | None = None
    _reports: dict[str, Report] = Factory(dict)
    #: By member and path, the checksums in its last comparable report that differed.
    _differing: dict[str, dict[str, int]] = Factory(dict)
    #: The other independent replicas that have been equal to this copy since a member
    #: last began to differ. An earlier agreement says nothing about that difference.
    _agreeing: set[str] = Factory(set)

    def reset(self) -> None:
        """Discard all checksums, because this member's copy has been replaced."""
        self.own = self._latest = None
        self._reports.clear()
        self._differing.clear()
        self._agreeing.clear()

    def record_own(self, report: Report) -> None:
        self.own = self._latest = report
        self._compare()

    def record_private(self, report: Report) -> None:
        """
        Compare checksums without sending them, because their object cannot be stored.

        Such an object may contain a set, whose checksum differs between processes.
        """
        self._latest = report
        self._compare()

    def record(self, member: str, report: Report) -> None:
        self._reports[member] = report
        self._compare()

    def _compare(self) -> None:
        own = self._latest
        equal = set()
        for member, report in self._reports.items():
            if own is None or report.position != own.position:
                continue
            if differing := differences(own, report):
                if member not in self._differing:
                    self._agreeing.clear()
                self._differing[member] = differing
            elif member != self._member:
                # A replay that went differently stays reported until the next restart.
                self._differing.pop(member, None)
                if _is_independent(member, report):
                    equal.add(member)
        self._agreeing |= equal

    def _field(self, name: str) -> str:
        return f"{self._application}.{name}"

    def confirms(
        self, loaded: Report | None, others: Collection[str], voters: Collection[str]
    ) -> bool:
        """
        Return whether enough copies equal this member's to make it independent.

        :param loaded: the checksums of the checkpoint that it loaded, which count until
            it takes another.
        :param others: all other members.
        """
        own = self._latest or loaded
        equal = {
            member: report
            for member, report in self._reports.items()
            if own and report.position == own.position and not differences(own, report)
        }
        independent = [
            it for it in equal if it in voters and _is_independent(it, equal[it])
        ]
        return equal.keys() >= set(others) or _is_majority(len(independent), voters)

    def contradiction(self, voters: Collection[str]) -> str | None:
        """
        Return an error message if this member's copy differs from the majority's.

        Only the independent replicas among ``voters`` count towards the majority.
        """
        groups: defaultdict[tuple[str, int], list[str]] = defaultdict(list)
        for member, checksums in sorted(self._differing.items()):
            assert self._latest is not None
            report = self._reports[member]
            is_current = report.position == self._latest.position
            if member in voters and is_current and _is_independent(member, report):
                for pair in checksums.items():
                    groups[pair].append(member)
        for (name, _), members in groups.items():
            if _is_majority(len(members), voters):
                assert self._latest is not None
                own, theirs = self._latest, self._reports[members[0]]
                remedy = "Fix the class"
                if own.python_differs(theirs):
                    remedy = f"Run Python {theirs.python}, or fix the class"
                return (
                    f"this member's copy of {self._field(name)} differs from the "
                    f"majority's ({', '.join(members)}): {own.why_differs(theirs)}. "
                    f"{remedy}; if this happens again, delete this member's data "
                    "directory and let it rejoin, after removing it from the cluster "
                    f"with hraftd remove{own.version.advice([name], theirs.version)}"
                )
        return None

    def is_disputed(self, others: Collection[str], voters: Collection[str]) -> bool:
        """Return whether another member's copy differs, and no majority shares ours."""
        if self._differing.keys().isdisjoint(others):
            return False
        sharing = {*self._agreeing}
        if self._latest and _is_independent(self._member, self._latest):
            sharing.add(self._member)
        return not _is_majority(len(sharing.intersection(voters)), voters)

    def differing_voters(self, voters: Collection[str]) -> list[str]:
        """Return the other voters that have reported other data of the same types."""
        return [
            member
            for member in self._differing
            if member in voters and member != self._member and self._latest
            if self._reports[member].version == self._latest.version
        ]

    def have_reported(self, members: Collection[str]) -> bool:
        """Return whether members have reported on this member's latest checkpoint."""
        reports = map(self._reports.get, members)
        own = self._latest
        return all(own and it and it.position == own.position for it in reports)

    @property
    def is_empty(self) -> bool:
        """Whether this member's present copy has no checksums to compare yet."""
        return self._latest is None

    def uneven_change(self, earlier: Collection[str]) -> str | None:
        """
        Return an error message if a deliberate change has left two copies different.

        Each member makes the change at another position in the journal. The old members
        cannot vote on the result, so the member that made it later gives way.

        :param earlier: the members that made the same change before this one.
        """
        for member in earlier:
            if differing := self._differing.get(member):
                return (
                    f"this member's copy of {self._field(min(differing))} differs from "
                    f"{member}'s: the result of the deliberate change depends on when "
                    "it is made. Run the previous version on both members; then stop "
                    "all members cleanly before you start any with the new version"
                )
        return None

    def problems(self, members: Collection[str]) -> list[str]:
        """
        Return a warning for each member whose copy differs from this member's.

        Only the members in ``members`` are considered.
        """
        found = [
            f"this member's copy of {self._field(min(checksums))} differs from "
            + (
                "the copy it had before it restarted"
                if other == self._member
                else f"{other}'s"
            )
            + f": {self._latest.why_differs(self._reports[other])}"
            for other, checksums in sorted(self._differing.items())
            if other in members and self._latest
        ]
        if found and self._latest and not _is_independent(self._member, self._latest):
            found.append(
                f"this member's copy came from {self._latest.source}, so it cannot "
                "help to outvote a member"
            )
        return found
