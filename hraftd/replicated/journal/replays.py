"""
Checks that replaying the journal rebuilds the object that a member had before.

After a crash, a member runs the calls since its stored checkpoint again, perhaps with
edited code. It compares the result with the last checksums that it reported, before it
serves anything or replaces those calls with a checkpoint. After a restore, the reports
of the members that the backup came from serve in the same way.

No checksum covers the calls after that report. Other members would notice a difference
there, if they have run the same calls before. If none has, because the member is alone
or the calls have just been restored, it instead refuses to replay them if their
command's fingerprint has changed.

In all, a change in a command's behaviour stops a member in one of three ways:

- Its copy differs from the majority's, or lacks a field in which they hold data. If the
  first such call comes after you have upgraded a majority, the old member stops.
- After a restart or a restore, its copy differs from the last checksums that were
  reported for it. It checks this before it serves anything, and leaves its stored data
  as it was.
- It is the only member, or a backup has just been restored, and it has to replay calls
  that no checksum covers, although the source code of their command has changed. That
  includes its defaults, and the methods, functions, classes and constants of its module
  that it names, directly or not. Formatting, comments, annotations and upgrades of
  Python do not count. Without source files, the bytecode is compared instead, and only
  within one version of Python.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hraftd.replicated.code.fingerprints import is_changed
from hraftd.replicated.journal.batches import decode_batch
from hraftd.replicated.upgrades.edits import Incompatible, changes, differences, root_of
from hraftd.replicated.upgrades.manifests import manifest_in

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from hraftd.node.kv.journal import Journal
    from hraftd.replicated.classes import Application
    from hraftd.replicated.journal.batches import Batch, Ledger
    from hraftd.replicated.journal.versions import Versions
    from hraftd.replicated.upgrades.edits import Report
    from hraftd.replicated.upgrades.manifests import Manifest


class Replay:
    """
    Checks the entries that are in the journal when a member starts to apply it.

    :ivar end: the position after those entries.
    """

    def __init__(
        self,
        application: Application[Any],
        versions: Versions,
        journal: Journal,
        *,
        allows_edits: bool,
    ) -> None:
        """:param allows_edits: whether edited code may replay unchecked calls."""
        self._allows_edits = allows_edits
        self.end = journal.end
        self._application = application
        self._versions = versions
        self._start = journal.start
        self._entries = journal.entries[:]
        #: The last report of this member or a former one, unless it was contradicted.
        self._expected: Report | None = None
        self._reporter = versions.member
        #: An edited command that has been replayed, and whose effect is unconfirmed.
        self._edited: str | None = None
        self._epoch = journal.epoch
        #: Whether the entries came with a backup, and no member has reported since.
        self._is_restored = False

    def prepare(self) -> Iterator[None]:
        """Find the report to compare with, in steps."""
        entries, self._entries = self._entries, []
        own: Report | None = None
        reports: list[Report] = []
        others = self._versions.others
        has_reported = False
        while entries and (own is None or self._start + len(entries) > own.position):
            batch = decode_batch(entries.pop())
            is_restored = batch.epoch not in (None, self._epoch)
            self._is_restored |= is_restored and not has_reported
            if batch.report is not None:
                has_reported |= not is_restored
                reports.append(batch.report)
                if own is None and batch.member not in others:
                    own = batch.report
                    self._reporter = batch.member
            yield
        if own is not None and not any(
            other.position == own.position and differences(own, other)
            for other in reports
        ):
            self._expected = own

    def has_checksums_at(self, position: int) -> bool:
        return self._expected is not None and self._expected.position == position

    def record(self, batch: Batch, ledger: Ledger) -> None:
        """
        Record that a batch is about to be replayed.

        :raises Incompatible: if this version of the class would misread its arguments.
        """
        sender = manifest_in(ledger.offers.get(batch.member, frozenset()))
        own = manifest_in(ledger.offers.get(self._versions.member, frozenset()))
        earlier = own or sender
        manifest = self._application.manifest
        for name, given in {(n, (*given,)): None for n, given in batch.calls}:
            if sender and name in sender.commands:
                self._check_arguments(name, given, sender, ledger)
                if any(sender.refusals(name, given, manifest, ledger.used)):
                    # Even a field that was never set may then be misread.
                    roots = {f"{name}({parameter})" for parameter in given}
                    sent = (
                        x for x in ledger.offers[batch.member] if root_of(x) in roots
                    )
                    self._application.check_supports(sent)
            before = earlier.commands.get(name) if earlier else None
            if before and is_changed(before.code, manifest.commands[name].code):
                self._edited = name

    def _check_arguments(
        self, name: str, given: Collection[str], sender: Manifest, ledger: Ledger
    ) -> None:
        own = self._application.manifest
        for parameter, moved in sender.misreadings(name, given, own):
            # The sender's switch also counts, if it was not the last to be upgraded.
            was_running = self._versions.has_own_type(ledger, parameter)
            allows = own.version.excuses if was_running else own.version.accepts
            if not allows(parameter, sender.version):
                raise Incompatible(
                    f"the cluster has already used {moved}, which is missing from this "
                    f"version of {self._application.name}; run a version that has it"
                    + own.version.advice([parameter], sender.version)
                )

    def check(self, report: Report | None = None) -> None:
        """
        Raise :exc:`Incompatible` if the replay so far may have changed the object.

        :param report: the checksums of the object, if it has just been encoded.
        """
        expected = self._expected
        name = self._application.name
        if report and expected and report.position == expected.position:
            self._expected = None
            # A member that goes back to its old data is not bound by the change.
            paths = [
                path
                for path in changes(expected, report)
                if not expected.version.accepts(path, report.version)
            ]
            if paths:
                self._refuse(
                    f"{self._difference(paths)}: {report.why_differs(expected)}",
                    report.version.advice(paths, expected.version),
                )
            if expected.checksums.keys() <= report.checksums.keys():
                self._edited = None
        has_other_copy = self._versions.others and not self._is_restored
        if self._edited is not None and not (has_other_copy or self._allows_edits):
            self._refuse(
                f"the code of {name}.{self._edited} was changed, and earlier calls to "
                "it have to be replayed"
            )

    def finish(self) -> None:
        """Check the replay for the last time, once it has reached :attr:`end`."""
        self.check()
        self._expected = self._edited = None

    def _difference(self, paths: list[str]) -> str:
        other = f"the copy that {self._reporter} had"
        if self._reporter == self._versions.member:
            other = "the copy it had before it restarted"
        first, *rest = paths
        also = f" (and of {', '.join(rest)})" if rest else ""
        name = self._application.name
        return f"this member's copy of {name}.{first}{also} differs from {other}"

    def _refuse(self, reason: str, advice: str = "") -> None:
        if not self._application.accepts_replay:
            raise Incompatible(
                f"{reason}. Run the previous version and stop it cleanly, or accept "
                "the new result by setting hraftd_accept_replay = True in the class"
                + advice
            )
