"""
Produces a snapshot for etcd's tools from a frozen state, in short steps.

The file is never stored. Its first pages depend on the size of the rest, so it is
encoded twice: once to measure it, and once to send it.
"""

from __future__ import annotations

from hashlib import sha256
from heapq import merge
from itertools import chain, islice
from typing import TYPE_CHECKING

from hraftd.node.etcd_api.protobuf import CLASSES
from hraftd.node.etcd_api.snapshots.accounts import buckets_of
from hraftd.node.etcd_api.snapshots.bbolt import Writer
from hraftd.node.etcd_api.snapshots.schema import COMPACTIONS, DELETION, POSITION
from hraftd.node.etcd_api.wire import etcd_refusal
from hraftd.node.kv.etcd import layout
from hraftd.node.kv.etcd.layout import KEYS, LEASED, LEASES, KeyValue
from hraftd.node.kv.records import INDEX_BYTES
from hraftd.node.web.parsing.target import quote_briefly

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hraftd.node.etcd_api.snapshots.bbolt import Item
    from hraftd.node.kv.accounts import Accounts
    from hraftd.node.kv.etcd.deletions import Deletions
    from hraftd.node.kv.etcd.state import EtcdState
    from hraftd.node.kv.etcd.view import Steps
    from hraftd.server.requests.refusals import Refusal

#: The size of a piece of the file, and the number of names that are sorted in a step.
_PIECE_BYTES = 32 << 10
_RUN_NAMES = 1000

_BOOKKEEPING = layout.PAUSED, layout.CREATED, layout.COMPACTED, layout.MEMBERS

_EMPTY_BUCKETS = b"alarm cluster members members_removed"


def cannot_hold(what: str, or_else: str = "") -> Refusal:
    """Return the refusal to save a snapshot that would lack some of the data."""
    return etcd_refusal(
        412, f"a snapshot for etcd cannot hold {what}; use hraftd backup{or_else}"
    )


def revision_to_save(revision: int, deletions: Deletions) -> int:
    """
    Return the revision of a snapshot of the state at ``revision``.

    The file holds no deleted keys, and etcd cancels only the watches that start before
    the file's revision. So if the last change may have deleted a key, an empty revision
    follows it. Otherwise a watch from that change would silently miss the deletion.
    """
    all_keys = layout.Span(KEYS, KEYS)
    before = revision - 1
    is_known = deletions.is_complete(all_keys, before)
    has_all_events = is_known and not deletions.since(all_keys, before)
    return revision if has_all_events else revision + 1


class SnapshotFile:
    """The snapshot of one state. Run :meth:`prepare`, and then read :meth:`pieces`."""

    def __init__(
        self, state: EtcdState, revision: int, accounts: Accounts | None = None
    ) -> None:
        """:param state: must not change while this object is in use."""
        self._state = state
        self._revision = revision
        self._auth_buckets = buckets_of(accounts)
        #: Runs of stored names, each in the order of its bucket.
        self._keys: list[list[str]] = []
        self._leases: list[list[str]] = []
        self._head = b""

    def prepare(self) -> Steps[int]:
        """
        Sort and measure the data, and return the size of the file.

        :raises Refusal: if there is a key that etcd has no place for.
        """
        names = self._state.names("", "")
        while run := [*islice(names, _RUN_NAMES)]:
            self._add(run)
            yield
        writer = Writer()
        for _ in _in_pieces(writer.body(self._buckets())):
            yield
        self._head = writer.head()
        return writer.size + sha256().digest_size

    def pieces(self) -> Iterator[bytes]:
        """Yield the file."""
        digest = sha256()
        for piece in _in_pieces(chain([self._head], Writer().body(self._buckets()))):
            digest.update(piece)
            yield piece
        yield digest.digest()

    def _add(self, names: list[str]) -> None:
        keys = []
        leases = []
        for name in names:
            if layout.is_key_name(name) and self._state.deadline(name) is None:
                keys.append(name)
            elif layout.is_lease_name(name):
                leases.append(name)
            elif name not in _BOOKKEEPING and not name.startswith(LEASED):
                raise cannot_hold(
                    f"the keys of hraftd's own API, such as {quote_briefly(name)}",
                    ", or remove them with hraftd delete",
                )
        self._keys.append(sorted(keys, key=self._last_change))
        self._leases.append(sorted(leases, key=_lease_position))

    def _last_change(self, name: str) -> bytes:
        return (self._state.records.get(name) or b"")[:INDEX_BYTES]

    def _buckets(self) -> dict[bytes, Iterable[Item]]:
        # There is no history, so the file says that it has been compacted.
        compacted = POSITION.pack(self._revision, b"_", 0)
        return {
            **dict.fromkeys(_EMPTY_BUCKETS.split(), ()),
            **self._auth_buckets,
            b"key": self._key_items(),
            b"lease": self._lease_items(),
            b"meta": [(name, compacted) for name in COMPACTIONS],
        }

    def _key_items(self) -> Iterator[Item]:
        message = CLASSES["KeyValue"]
        revision = 0
        number = 0
        for name in merge(*self._keys, key=self._last_change):
            stored = self._state.get(name)
            assert stored is not None
            found = KeyValue.read(name, stored)
            it = message()
            number = number + 1 if found.mod_revision == revision else 0
            revision = it.mod_revision = found.mod_revision
            it.key = found.key
            it.value = found.value
            it.version = found.version
            it.create_revision = found.create_revision
            it.lease = found.lease
            yield POSITION.pack(revision, b"_", number), it.SerializeToString()
        if revision < self._revision:
            # etcdutl reports and bumps the revision of the last item. This one deletes
            # the empty key, which no client can see.
            yield POSITION.pack(self._revision, b"_", 0) + DELETION, b""

    def _lease_items(self) -> Iterator[Item]:
        for name in merge(*self._leases, key=_lease_position):
            # As in etcd's own snapshots, a lease starts again with its whole TTL.
            seconds, _ = layout.parse_numbers(self._state.get(name))
            lease = CLASSES["StoredLease"](ID=_lease_id(name), TTL=seconds)
            yield _lease_position(name), lease.SerializeToString()


def _lease_id(name: str) -> int:
    return int(name.removeprefix(LEASES))


def _lease_position(name: str) -> bytes:
    return _lease_id(name).to_bytes(8, signed=True)


def _in_pieces(parts: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the same bytes, in pieces of one size apart from the last."""
    pending = bytearray()
    for part in parts:
        pending += part
        while len(pending) > _PIECE_BYTES:
            yield bytes(pending[:_PIECE_BYTES])
            del pending[:_PIECE_BYTES]
    yield bytes(pending)
