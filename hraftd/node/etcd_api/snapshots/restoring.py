"""
Turns the database of a restored etcd member into the chunks of a snapshot.

Every member of the cluster does this by itself, so the result depends only on the file.
"""

from __future__ import annotations

from itertools import chain, islice
from typing import TYPE_CHECKING, Any, BinaryIO

from hraftd.common.parsing import format_size
from hraftd.node.etcd_api.protobuf import CLASSES, PARSE_ERRORS
from hraftd.node.etcd_api.snapshots.accounts import accounts_in
from hraftd.node.etcd_api.snapshots.bbolt import Reader
from hraftd.node.etcd_api.snapshots.schema import (
    COMPACTIONS,
    DELETION,
    POSITION,
    Damaged,
)
from hraftd.node.gateway.limits import Limits
from hraftd.node.gateway.writes.quota import MARGIN
from hraftd.node.kv.commands import ACCOUNTS_VERSION, ETCD_VERSION
from hraftd.node.kv.etcd import layout
from hraftd.node.kv.etcd.layout import KeyValue
from hraftd.node.kv.etcd.requests import FULL_ETCD_VERSION
from hraftd.node.kv.etcd.revisions import FIRST, Revisions
from hraftd.node.kv.records import record_of
from hraftd.node.kv.snapshot import ITEM_HEADER_BYTES, encode_chunks
from hraftd.node.kv.snapshot_header import Header
from hraftd.node.kv.state import ITEM_BYTES
from hraftd.node.web.parsing.target import quote_briefly
from hraftd.security.passwords import MAX_COST, is_usable

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.node.etcd_api.snapshots.bbolt import Item
    from hraftd.node.kv.accounts import Accounts

#: etcd's limit for a lease, and the highest revision that JSON clients read exactly.
_MAX_LEASE_SECONDS = 9_000_000_000
_MAX_REVISION = 2**53

_IN_ETCD = "start etcd in this directory, {}, and save and restore a new snapshot"


class Unsuitable(Exception):
    """The node cannot serve the data. The message says why, and what to do."""


class RestoredState:
    """
    The current keys and the leases in a database of etcd.

    :ivar revision: the revision of the last change.
    :ivar bump: how much of that is due to ``--bump-revision``.
    :ivar key_count: the number of etcd's keys.
    :ivar size: about how many bytes the :meth:`chunks` have.
    """

    def __init__(self, file: BinaryIO, limits: Limits, quota: float) -> None:
        """Read a whole database; raise :exc:`Damaged` or :exc:`Unsuitable`."""
        self.revision = FIRST
        self.key_count = 0
        self.size = 0
        self.bump = 0
        self._records: dict[str, bytes] = {}
        self._deadlines: dict[str, bytes] = {}
        #: Commands recognise negative lease ids only in a state of a later version.
        self._least_lease = 0
        #: The size as the quota counts it.
        self._data_bytes = 0
        #: The largest size that fits. A full cluster has also used the margin.
        self._room = quota * (1 + MARGIN)

        database = Reader(file)
        self._accounts = accounts_in(database)
        if self._accounts is not None:
            _check_accounts(self._accounts)
        self._add_compaction(dict(database.descending(b"meta")))
        for _, value in database.descending(b"lease"):
            self._add_lease(_parse("StoredLease", value))
        for found in self._current_keys(database):
            _check_limits(found, limits)
            self._add_key(found)
        if self._data_bytes > self._room:
            raise Unsuitable(
                f"its data takes {format_size(self._data_bytes)}, but the quota is "
                f"{format_size(quota)}; start all members with --quota-backend-bytes "
                f"{2 * self._data_bytes}, and with more memory if that is not enough"
            )

    def chunks(self) -> Iterator[bytes]:
        """Return the snapshot, which belongs at the log index :attr:`revision`."""
        records = self._records
        deadlines = self._deadlines
        version = FULL_ETCD_VERSION if self._least_lease < 0 else ETCD_VERSION
        if self._accounts is not None:
            version = ACCOUNTS_VERSION
        # The clock starts at 0. The time until the first leader's timestamp counts as
        # an outage, so no lease expires while the members wait for each other.
        header = Header(
            len(records), deadlines=len(deadlines), version=version, bump=self.bump
        )
        # See hraftd.node.kv.etcd.extras.
        extras = [("done", Revisions(self.revision).encode()), ("done", b"")]
        in_order = ((name, records[name]) for name in sorted(records))
        due = sorted(deadlines.items())
        return encode_chunks(header, in_order, (), due, extras, accounts=self._accounts)

    def _put(self, name: str, index: int, value: str) -> None:
        record = record_of(index, value)
        self.size += ITEM_HEADER_BYTES + len(name) + len(record)
        self._data_bytes += ITEM_BYTES + len(name) + len(record)
        # Data that will be refused is only measured, or it could exhaust the memory.
        if self._data_bytes <= self._room:
            self._records[name] = record

    def _revision_at(self, position: bytes) -> int:
        """Return the revision in a position, and raise :attr:`revision` to it."""
        revision = int.from_bytes(position[:8])
        is_whole = len(position) >= POSITION.size
        has_valid_end = position[POSITION.size :] in (b"", DELETION)
        if not (is_whole and has_valid_end and revision <= _MAX_REVISION):
            raise Damaged("a revision is invalid")
        self.revision = max(self.revision, revision)
        return revision

    def _add_compaction(self, meta: dict[bytes, bytes]) -> None:
        """Keep watchers from resuming before it, as ``--mark-compacted`` intends."""
        if found := [self._revision_at(meta[it]) for it in COMPACTIONS if it in meta]:
            self._put(layout.COMPACTED, max(found), str(max(found)))

    def _find_bump(self, last_items: list[Item]) -> None:
        """Measure the gap before the last item, if it is the empty one of a bump."""
        match last_items:
            case [(position, b""), *earlier] if len(position) == POSITION.size:
                before = self._revision_at(earlier[0][0]) if earlier else FIRST
                self.bump = max(self._revision_at(position) - before, 0)

    def _add_lease(self, lease: Any) -> None:
        # etcd records the remaining time only if it makes checkpoints of leases.
        seconds = (lease.TTL, lease.RemainingTTL or lease.TTL)
        if not (lease.ID and all(0 < it <= _MAX_LEASE_SECONDS for it in seconds)):
            raise Damaged("a lease is invalid")
        name = f"{layout.LEASES}{lease.ID}"
        self._put(name, FIRST, str(lease.TTL))
        self._least_lease = min(self._least_lease, lease.ID)
        self._deadlines[name] = (1000 * min(seconds)).to_bytes(8)

    def _current_keys(self, database: Reader) -> Iterator[KeyValue]:
        """Yield the latest version of each key, unless that is a deletion."""
        seen = set()
        items = database.descending(b"key")
        last_items = [*islice(items, 2)]
        self._find_bump(last_items)
        for position, value in chain(last_items, items):
            revision = self._revision_at(position)
            it = _parse("KeyValue", value)
            is_current = it.key not in seen and len(position) == POSITION.size
            seen.add(it.key)
            # --bump-revision adds an empty item.
            if not (is_current and value):
                continue
            is_created = it.key and 0 < it.create_revision <= revision
            if not (is_created and it.mod_revision == revision and it.version > 0):
                raise Damaged(f"the key at revision {revision} is invalid")
            yield KeyValue(
                it.key, it.value, it.create_revision, revision, it.version, it.lease
            )

    def _add_key(self, found: KeyValue) -> None:
        name = layout.name_of(found.key)
        self._put(name, found.mod_revision, found.written())
        self.key_count += 1
        self._least_lease = min(self._least_lease, found.lease)
        # etcd keeps a key whose lease is missing, but an attachment key would have it
        # deleted.
        if f"{layout.LEASES}{found.lease}" in self._deadlines:
            self._put(layout.attachment_of(found.lease, name), found.mod_revision, "")


def _parse(message: str, data: bytes) -> Any:
    try:
        return CLASSES[message].FromString(data)
    except PARSE_ERRORS:
        raise Damaged("an item is not a valid protocol buffer") from None


def _check_accounts(accounts: Accounts) -> None:
    if limit := accounts.exceeded_limit:
        raise Unsuitable(f"{limit}; " + _IN_ETCD.format("delete some of them"))
    for name, account in accounts.users.items():
        if account.password_hash and not is_usable(account.password_hash):
            raise Unsuitable(
                f"the password of {quote_briefly(name)} is not a bcrypt hash with a "
                f"cost of at most {MAX_COST}; "
                + _IN_ETCD.format("without --bcrypt-cost, set that password again")
            )


def _check_limits(found: KeyValue, limits: Limits) -> None:
    """Refuse a key that clients could not write again."""
    if len(layout.name_of(found.key).encode()) > limits.max_key_bytes:
        raise Unsuitable(
            f"the key {_quoted(found)} is longer than hraftd allows; "
            + _IN_ETCD.format("delete such keys")
        )
    if len(found.value) > limits.max_value_bytes:
        advice = "give all members the --max-request-bytes that etcd had"
        if len(found.value) > Limits().max_body_bytes - Limits().max_key_bytes:
            advice = _IN_ETCD.format("delete or shorten such values")
        raise Unsuitable(
            f"the value of {_quoted(found)} has {len(found.value)} bytes, but the "
            f"limit is {limits.max_value_bytes}; {advice}"
        )


def _quoted(found: KeyValue) -> str:
    return quote_briefly(found.key.decode(errors="replace"))
