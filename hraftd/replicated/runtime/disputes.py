"""
Halts a member whose copy of the object is in dispute, and says how to choose a copy.

A *halted* member refuses calls and reads, but keeps running, so that it can be backed
up and restored. The rules are those of :mod:`hraftd.server.monitoring.replica_checks`:
only a difference from a voter counts, and only within one version of the class and of
hraftd. A file keeps the member halted across a restart, even with another version,
until its copy is confirmed or a restore or a recovery replaces it.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Any

from attrs import define, field

if TYPE_CHECKING:
    from hraftd.common.markers import MarkerFile
    from hraftd.replicated.checkpoints.checksum_reports import ChecksumReports
    from hraftd.replicated.journal.replica import Replica
    from hraftd.replicated.journal.versions import Versions

#: How long a dispute waits for the report of a voter that could decide it.
PATIENCE_SECONDS = 10.0

_ADVICE = (
    "the members' copies of {name} differ, and no majority agrees, so this member "
    "refuses calls and reads. The usual cause is a command that uses uuid4(), random "
    "numbers, the time, the order of a set or I/O; pass such values in as arguments. "
    "Start any voter that is down, since it may decide the matter. Otherwise stop "
    "calling that command, and choose a copy before you restart any member: run "
    "`hraftd backup FILE --level none --endpoint ADDRESS` and then `hraftd restore "
    "FILE --endpoint ADDRESS`, with the address of the member that you trust"
)


@define(eq=False)
class Dispute:
    """Decides whether one member is halted."""

    _replica: Replica[Any]
    _checksum_reports: ChecksumReports
    _versions: Versions
    _marker: MarkerFile
    #: The error message while this member is halted.
    reason: str | None = field(default=None, init=False)
    #: The cluster and the epoch that :attr:`reason` is about.
    _history: str | None = field(default=None, init=False)
    #: When to stop waiting for further reports.
    _deadline: float = field(default=inf, init=False)

    def poll(self, cluster_id: str | None, now: float) -> None:
        """Update :attr:`reason`. Call this only once the replica has caught up."""
        history = f"{cluster_id} {self._replica.epoch}"
        if history != self._history:
            self._history = history
            self._deadline = inf
            self._set_halted(self._marker.holds(history))
        versions = self._versions
        if self.reason is None:
            if self._is_undecidable(now):
                self._set_halted(True)
        elif self._checksum_reports.confirms(None, versions.others, versions.voters()):
            self._deadline = inf
            self._set_halted(False)

    def _is_undecidable(self, now: float) -> bool:
        checksum_reports = self._checksum_reports
        versions = self._versions
        voters = versions.voters()
        rivals = [
            member
            for member in checksum_reports.differing_voters(voters)
            if versions.has_same_version(self._replica.ledger, member)
        ]
        if not checksum_reports.is_disputed(rivals, voters):
            self._deadline = inf
            return False
        self._deadline = min(self._deadline, now + PATIENCE_SECONDS)
        return checksum_reports.have_reported(voters) or now >= self._deadline

    def _set_halted(self, is_halted: bool) -> None:
        name = self._replica.application.name
        self.reason = _ADVICE.format(name=name) if is_halted else None
        self._marker.try_to_set(self._history if is_halted else None)
