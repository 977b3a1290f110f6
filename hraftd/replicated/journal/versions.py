"""
Decides what a member may do while others run different versions of the class.

Each member announces its version in its first batch, and the ledger keeps the latest
announcement of each. A call waits until every member can run it, and a checkpoint is
kept only if every member could load it from a snapshot.
"""

from __future__ import annotations

from collections import Counter
from functools import cached_property
from inspect import unwrap
from itertools import chain, takewhile
from typing import TYPE_CHECKING, Any

from attrs import frozen

from hraftd.replicated.upgrades.edits import root_of
from hraftd.replicated.upgrades.manifests import RELEASE, manifest_in
from hraftd.replicated.upgrades.schemas import lost_fields, structure_conflicts

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from hraftd.replicated.classes import Application, Invocation
    from hraftd.replicated.journal.batches import CheckpointHeader, Ledger
    from hraftd.replicated.upgrades.manifests import Manifest


@frozen
class Versions:
    """Compares this member's class with those that the other members announced."""

    _application: Application[Any]
    #: The id of this member.
    member: str
    #: These return the ids of all members, and of the voters.
    _members: Callable[[], Iterable[str]]
    voters: Callable[[], list[str]] = list

    @property
    def others(self) -> list[str]:
        return [each for each in self._members() if each != self.member]

    def _announced(self, ledger: Ledger) -> Iterator[tuple[str, frozenset[str]]]:
        return ((m, ledger.offers[m]) for m in self.others if m in ledger.offers)

    def call_obstacle(
        self, ledger: Ledger, invocation: Invocation, needs: frozenset[str]
    ) -> str | None:
        """Return an error message if another member must be upgraded to run a call."""
        own = self._application.manifest
        name = invocation.name
        given = invocation.arguments
        for member, offers in self._announced(ledger):
            if missing := needs - offers:
                return _blame(member, f"does not have {min(missing)}")
            if own.line in offers:
                continue
            if manifest := manifest_in(offers):
                for parameter, moved in own.misreadings(name, given, manifest):
                    if not own.version.excuses(parameter, manifest.version):
                        return _blame(member, f"does not have {moved}")
                for conflict in own.refusals(name, given, manifest, needs):
                    return _blame(member, conflict)
            elif missing := self._application.commands[name].layout_of(given) - offers:
                # Without a manifest, it is unknown whether unset fields are ignored.
                return _blame(member, f"does not have {min(missing)}")
        return self.outvoted_commands(ledger).get(name)

    @cached_property
    def _settings(self) -> frozenset[str]:
        """The globals that may differ without any edit, such as a member's name."""
        methods = (unwrap(each.method) for each in self._application.commands.values())
        found = (getattr(method, "__globals__", {}).copy() for method in methods)
        return frozenset(name for it in found for name in it if not callable(it[name]))

    def outvoted_commands(self, ledger: Ledger) -> dict[str, str]:
        """
        Return an error message for each command whose result here may not stand.

        That is so if at least half of the voters share other code for the command.
        """
        own = self._application.manifest
        offers = ledger.offers
        others = [m for m in offers if m != self.member and own.line not in offers[m]]
        if not others:
            return {}
        voters = self.voters()
        rivals = filter(None, (manifest_in(offers[m]) for m in others if m in voters))
        votes = Counter(chain(*(own.edited_from(it, self._settings) for it in rivals)))
        return {
            name: f"the code of {self._application.name}.{name} on {self.member} "
            "differs from the other members'; finish the upgrade, or undo the edit"
            for (name, _), count in votes.items()
            if count >= len(voters) / 2
        }

    def has_same_version(self, ledger: Ledger, member: str) -> bool:
        """Return whether a member runs this one's commands and release of hraftd."""
        offers = ledger.offers.get(member, frozenset())
        if RELEASE not in offers or (theirs := manifest_in(offers)) is None:
            return False
        return not any(self._application.manifest.edited_from(theirs, self._settings))

    def start_obstacle(self, ledger: Ledger) -> str | None:
        """
        Return an error message if announcing this version would block a used command.

        A version that is new to the cluster must be able to run the other members'
        calls. Going back to an earlier version may make them wait, as they did during
        the upgrade, provided that they can run its calls.
        """
        own = self._application.manifest
        if own.line in ledger.offers.get(self.member, ()):
            return None
        for member, offers in self._announced(ledger):
            if (theirs := manifest_in(offers)) is None:
                continue
            if reason := _start_conflict(ledger, own, theirs):
                why, advice = reason
                return (
                    f"this version of {self._application.name} {why}, so it could not "
                    f"run the calls that the version on {member} allows; undo that "
                    f"edit, and add a new command instead{advice}"
                )
        return None

    def has_own_type(self, ledger: Ledger, parameter: str) -> bool:
        """Return whether a member has announced this version's type of a parameter."""
        own = self._application.manifest.version.types.get(parameter)
        offers = (ledger.offers.get(each, frozenset()) for each in self._members())
        manifests = filter(None, map(manifest_in, offers))
        return any(each.version.types.get(parameter) == own for each in manifests)

    def checkpoint_obstacle(self, header: CheckpointHeader) -> str | None:
        """Return a warning if another member could not load this one's checkpoint."""
        own = self._application.manifest
        stored = self._application.stored_version
        for member, offers in self._announced(header.ledger):
            if (theirs := manifest_in(offers)) is None:
                continue
            for path in stored.changed_from(theirs.version):
                return _blame(member, f"does not have the change of {path}")
            if theirs.version.changed_from(stored):
                # That member means to load such data. And without a checkpoint, this
                # one would later replay the old calls with the new class.
                continue
            if theirs.state != own.state:
                for conflict in structure_conflicts(own.state, theirs.state):
                    return _blame(member, conflict)
                for field in lost_fields(header.fields, theirs.state):
                    return _blame(member, f"does not have {field}")
        return None

    def changed_earlier(self, ledger: Ledger) -> list[str]:
        """
        Return the members that made this version's deliberate change before this one.

        The result is empty once no member is left on the version before the change.
        """
        own = self._application.manifest.version
        if not own.accepted or self.member not in ledger.offers:
            return []
        versions = {
            member: manifest.version
            for member, offers in self._announced(ledger)
            if (manifest := manifest_in(offers))
        }
        if not any(map(own.changed_from, versions.values())):
            return []
        earlier = takewhile(lambda member: member != self.member, ledger.offers)
        return [member for member in earlier if versions.get(member) == own]

    def possible_callers(self, ledger: Ledger, name: str) -> list[str]:
        """Return the other members that have neither retired nor deleted a command."""
        return [m for m in self.others if _may_call(ledger.offers.get(m), name)]

    def forget_retired(self, ledger: Ledger) -> None:
        """Stop requiring the retired commands that no member can call any more."""
        for name, command in self._application.commands.items():
            if command.is_retired and not self.possible_callers(ledger, name):
                ledger.used -= {
                    line for line in ledger.used if line.startswith(f"{name}(")
                }


def _start_conflict(
    ledger: Ledger, own: Manifest, theirs: Manifest
) -> tuple[str, str] | None:
    """Return why two versions could not share the used commands, and advice if any."""
    shared = sorted(own.commands.keys() & theirs.commands.keys())
    names = [name for name in shared if f"{name}()" in ledger.used]
    misread = {
        parameter: moved
        for name in names
        for parameter, moved in theirs.misreadings(
            name, _used_parameters(ledger, name, theirs), own
        )
        if not own.version.excuses(parameter, theirs.version)
    }
    for moved in misread.values():
        return f"does not have {moved}", own.version.advice(misread, theirs.version)
    is_new = own.interface not in ledger.interfaces
    for name in names:
        why = _refusal(ledger, name, theirs, own)
        if why and (is_new or _refusal(ledger, name, own, theirs)):
            return why, ""
    return None


def _used_parameters(ledger: Ledger, name: str, version: Manifest) -> list[str]:
    """Return the parameters of a command that are required, or have been passed."""
    signature = version.commands[name]
    used = set(map(root_of, ledger.used))
    return [
        parameter
        for parameter in signature.parameters
        if parameter in signature.required or f"{name}({parameter})" in used
    ]


def _refusal(
    ledger: Ledger, name: str, writer: Manifest, reader: Manifest
) -> str | None:
    """
    Return why a reader may refuse a writer's call, or ``None`` if it would not.

    Differences in validators are ignored, because validators cannot be compared.
    """
    fewest = writer.commands[name].required
    most = _used_parameters(ledger, name, writer)
    conflicts = chain.from_iterable(
        writer.refusals(name, given, reader, ledger.used, validators=False)
        for given in (fewest, most)
    )
    return next(conflicts, None)


def _may_call(offers: frozenset[str] | None, name: str) -> bool:
    if offers is None:
        return True
    if f"{name}()" not in offers:
        return False
    manifest = manifest_in(offers)
    return manifest is None or not manifest.commands[name].is_retired


def _blame(member: str, conflict: str) -> str:
    return f"the version of the class on {member} {conflict}; upgrade that member"
