"""
Tries a version of a class on stored data, as a member would, but without a cluster.

The verdict comes from the code that a member runs when it starts. This module only
supplies what that code otherwise gets from the Raft server: the store, the member's id
and the membership.
"""

from __future__ import annotations

import warnings
from contextvars import Context
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.common.backup_format import BackupReader
from hraftd.common.paths import is_dir
from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.interfaces import StorageError
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.recovery import CannotRecover, stopped_node
from hraftd.raft.configuration import Configuration
from hraftd.replicated.checkpoints.checksum_reports import ChecksumReports
from hraftd.replicated.checkpoints.codec import from_chunks
from hraftd.replicated.classes import Application
from hraftd.replicated.journal.batches import Ledger, decode_batch, decode_header
from hraftd.replicated.journal.locking import ReadWriteLock
from hraftd.replicated.journal.replica import Replica
from hraftd.replicated.journal.versions import Versions
from hraftd.replicated.upgrades.edits import Incompatible
from hraftd.replicated.upgrades.manifests import manifest_in
from hraftd.storage.copies import copy_database

if TYPE_CHECKING:
    from os import PathLike

    from hraftd.node.kv.journal import Journal


#: How much of a backup is read at a time.
_READ_BYTES = 1 << 16


@frozen
class _Data:
    """What a member starts from."""

    store: KeyValueStore
    #: These two are empty for a backup, which records neither.
    member: str
    configuration: Configuration


def check_upgrade[State](cls: type[State], path: str | PathLike[str]) -> State:
    """
    Check that a member could take over some stored data with this version of a class.

    The check runs the stored calls in this process, and never changes the data. It
    gives a :exc:`UserWarning` if it succeeds but the code of a command was edited, or
    the data is from hraftd 0.5.0 or earlier, which lacks checksums for a full check.

    :param path: a backup file, or the data directory of a stopped member. The database
        in a directory is copied to a temporary directory first.
    :return: the replicated object, as this version of the class sees it.
    :raises AssertionError: if a member would stop, with the message that it would give.
    :raises ValueError: if the data is damaged, has no replicated object, or is in use
        by a running member.
    :raises OSError: if the path cannot be read.
    :raises TypeError: if the class cannot be replicated.
    """
    application = Application(cls)
    location = Path(path).expanduser()
    data = _read_directory(location) if is_dir(location) else _read_backup(location)
    journal = data.store.journal
    if journal.application is None:
        raise ValueError(f"{location} holds no replicated object")
    if reason := application.name_obstacle(journal.application):
        raise AssertionError(reason)
    try:
        is_limited = _predates_inventories(journal)
        # Like a member's thread, a new context has the default decimal context.
        state, edited = Context().run(_start, application, data)
    except (Incompatible, ValueError) as error:
        raise AssertionError(str(error)) from None
    for name in sorted(edited):
        warnings.warn(
            f"the code of {application.name}.{name} was changed. If any call now "
            "behaves differently, members will diverge during the upgrade: restore "
            "the old code, mark it @retired, and add the new code as a new command",
            stacklevel=2,
        )
    if is_limited:
        warnings.warn(
            f"{location} has data from hraftd 0.5.0 or earlier, so only its fields and "
            "types were checked, and changed values or commands may have gone "
            "unnoticed. For a full check, upgrade hraftd without changing the class, "
            "make a call, and then stop the member cleanly or take a new backup",
            stacklevel=2,
        )
    return state


def _read_backup(path: Path) -> _Data:
    store = KeyValueStore()
    reader = BackupReader()
    restoration = store.restore()
    with path.open("rb") as file:
        try:
            while data := file.read(_READ_BYTES):
                for chunk in reader.feed(data):
                    restoration.add(chunk)
            reader.end()
            restoration.finish()
        except ValueError as error:
            raise ValueError(f"cannot read {path}: {error}") from None
    return _Data(store, "", Configuration())


def _read_directory(path: Path) -> _Data:
    """
    Load a member's snapshot, and apply its whole log.

    The stored commit index may lag behind, so any entry after it may have been
    acknowledged, and a class that cannot apply such an entry is not safe to deploy.
    """
    with TemporaryDirectory(prefix="hraftd-") as copy:
        try:
            copy_database(path, Path(copy))
            with stopped_node(Path(copy)) as node:
                return _Data(node.store, node.id, node.configuration)
        except (StorageError, CannotRecover) as error:
            raise ValueError(str(error).replace(copy, str(path))) from None


def _start[State](
    application: Application[State], data: _Data
) -> tuple[State, set[str]]:
    """
    Apply the journal, and return the object and the names of the edited commands.

    :raises Incompatible: if the member would stop.
    """
    members = [server.id for server in data.configuration.servers]
    voters = [voter.id for voter in data.configuration.voters]
    checksum_reports = ChecksumReports(data.member, application.name)
    replica = Replica(
        application,
        data.store,
        checksum_reports,
        seconds=lambda: 0.0,
        lock=ReadWriteLock(lambda: None),
        versions=Versions(application, data.member, members.copy),
        # A member's clean stop saves the calls that were arriving during a backup.
        allows_edits=not members,
    )
    while replica.has_work:
        replica.poll()
    if reason := checksum_reports.contradiction(voters):
        raise Incompatible(reason)
    # Any member that has announced itself in a backup may be the first to be upgraded.
    listed = members or [*replica.ledger.offers]
    for member in [data.member] if members else listed:
        versions = Versions(application, member, listed.copy)
        if reason := versions.start_obstacle(replica.ledger):
            raise Incompatible(reason)
    # A backup may list members that left long ago, so only the latest version counts.
    offers = replica.ledger.offers
    running = [offers[m] for m in members or listed[-1:] if m in offers]
    edits = map(
        application.manifest.edited_from, filter(None, map(manifest_in, running))
    )
    return replica.state, {name for each in edits for name, _ in each}


def _predates_inventories(journal: Journal) -> bool:
    """Return whether a release up to 0.5.0 wrote the checkpoint, or a later call."""
    ledger = Ledger()
    if journal.checkpoint:
        header = decode_header(next(from_chunks(journal.checkpoint)))
        if header.report is None:
            return True
        ledger = header.ledger
    for position, batch in enumerate(map(decode_batch, journal.entries), journal.start):
        if (
            ledger.admit(batch, position + 1, DEFAULT_TUNING.shared.sessions)
            and batch.calls
        ):
            manifest = manifest_in(ledger.offers.get(batch.member, frozenset()))
            if manifest is None or not manifest.version.types:
                return True
    return False
