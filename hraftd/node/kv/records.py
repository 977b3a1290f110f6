"""
The stored form of values, and a sorted map that scales to millions of keys.

A *record* is a key's value as the store and its snapshots hold it: the log index of the
key's last change (8 bytes, big-endian), followed by the value in UTF-8.
:mod:`hraftd.node.kv.store` explains why records are bytes. Code that reads a key gets
the record decoded as a :class:`Versioned`. Since wire version 8, the two highest bits
of the index hold the key's :class:`Mark`, or are zero. So a mark follows its value
through histories, snapshots and checksums, and takes no memory.

:class:`OrderedRecords` is the map. Keys are distributed over many small dictionaries,
the *leaves*. Each leaf covers a range, from its first key up to the first key of the
next leaf. A lookup is a binary search among the first keys of all leaves, followed by
one dictionary lookup. Keys within a leaf are not sorted. Listing keys sorts the leaves
involved. Their sorted keys are cached, in about 8 bytes a key, so a short listing costs
the same in a map of any size. A write only notes a new key, and the leaf's next listing
puts it in its place.

Keys are ordered by code point, which is also the order of their UTF-8 bytes.

A single large dictionary would stall the node whenever it outgrew its table and was
copied, and again when it was freed. A leaf with too many keys or bytes is split in two,
so no operation on a whole leaf takes long.

A large delete, a revocation or a restore changes many neighbouring keys at once, by
replacing their leaf's dictionary instead of handling each key separately.

Memory follows the keys that exist now. A dictionary keeps its table when items are
deleted, so a leaf whose table is mostly unused is rebuilt. Small neighbours are merged,
and an empty leaf is removed. Like a split, each of these leaves the old dictionaries as
they are, for the maps that share them.

Snapshots and long reads use a *frozen copy* (:meth:`OrderedRecords.freeze`), which
shares its leaves with the map. The map still changes those leaves in place, but first
saves each old record in the copy's *undo log*, where the copy looks before it looks in
the leaf. Copying a leaf on its first write would be simpler, but then a write of a few
thousand scattered keys would copy the whole store.

Large changes that must become visible all at once are made in a *draft*
(:meth:`OrderedRecords.draft`), a few keys at a time. Here the roles are reversed: the
draft changes the leaves, and the map reads through an undo log until it adopts the
draft.

sortedcontainers is not used, because a frozen copy of its map takes time in proportion
to the keys.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right, insort
from enum import IntEnum
from itertools import accumulate, chain, compress, filterfalse, islice, pairwise
from math import inf
from operator import add, itemgetter, lt
from struct import Struct
from typing import TYPE_CHECKING
from weakref import ref
from zlib import crc32

import msgspec

from hraftd.common.tuning import DEFAULT_TUNING, Tuning

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Sequence

#: Bytes of the index, before the value.
INDEX_BYTES = 8

#: The bits of the index itself, which are below those of the mark.
_INDEX_BITS = 62
_INDEX_MASK = (1 << _INDEX_BITS) - 1

#: The records that have a mark sort from the first of these up to the second.
MARKED_RECORDS = b"\x40", b"\xff"

#: Like :func:`index_in` for etcd's records, which have no mark. It is faster, and its
#: result is a tuple of one.
unpack_index = Struct(">Q").unpack_from

#: A leaf is rebuilt if its dictionary takes more bytes than this for each of its keys,
#: and for a few spare ones. A table that Python has just resized takes up to 76.
_TABLE_BYTES_PER_KEY = 100
_SPARE_KEYS = 3

#: About how many keys of a leaf can be copied in the time that it takes to change one.
_COPY_FACTOR = 20

#: How much larger Python's header of a string is if the string is not ASCII.
_WIDE_HEADER_BYTES = 24

#: Matches an etcd key's name that has a character which stands for no byte. Releases up
#: to 1.4.0 accept such names through hraftd's own API.
is_wide_etcd_name = re.compile("etcd/key/[\0-\xff]*+[^\0-\xff]").match

type Leaf = dict[str, bytes]

#: The earlier records of keys that were changed, by the :func:`id` of their leaf.
type _UndoLog = dict[int, Leaf]

#: Stands for a missing record in an undo log. It is compared by identity.
_ABSENT = b"absent"


class Mark(IntEnum):
    """What a writer has declared an ephemeral key to be (:mod:`.restoring`)."""

    #: Part of a lock or a semaphore, whose value means nothing to other programs.
    LOCK = 1
    #: Tells other programs that its writer is running.
    PRESENCE = 2

    @property
    def label(self) -> str:
        """The mark as the HTTP API writes it."""
        return self.name.lower()


#: The mark for each value of a record's two highest bits.
_MARKS = None, Mark.LOCK, Mark.PRESENCE, None


class Versioned(msgspec.Struct, frozen=True, array_like=True):
    """A value and its version."""

    value: str
    #: The log index of the key's last change.
    index: int


class Listing(msgspec.Struct, frozen=True):
    """One page of keys and their values, sorted by key."""

    #: Each key with its record.
    records: list[tuple[str, bytes]]
    #: Whether there are more keys after the last one.
    more: bool

    @classmethod
    def of(cls, found: list[tuple[str, bytes]], limit: int, size: int) -> Listing:
        """Make a page of the first ``limit`` keys, or fewer once they fill ``size``."""
        sizes = [*accumulate(map(len, map(itemgetter(1), found)))]
        count = min(limit, bisect_left(sizes, size) + 1)
        return cls(found[:count], more=len(found) > count)

    @property
    def keys(self) -> list[str]:
        return [key for key, _ in self.records]

    @property
    def size(self) -> int:
        """The bytes of the keys and their records."""
        return sum(map(len, chain.from_iterable(self.records)))

    @property
    def items(self) -> tuple[tuple[str, Versioned], ...]:
        return tuple((key, versioned(record)) for key, record in self.records)


def record_of(index: int, value: str) -> bytes:
    """Encode a value and the index at which it was set as a stored record."""
    return index.to_bytes(INDEX_BYTES) + value.encode()


def marked_index(index: int, mark: Mark | None) -> int:
    """Return an index together with a mark, to pass to :func:`record_of`."""
    return index if mark is None else index | mark << _INDEX_BITS


def mark_of(record: bytes) -> Mark | None:
    """Return the mark in a record; ``None`` unless its key is ephemeral."""
    return _MARKS[record[0] >> 6]


def has_marks(records: Iterable[bytes]) -> bool:
    """Return quickly whether any record has a mark."""
    return max(records, default=b"") >= MARKED_RECORDS[0]


def rewritten(record: bytes, index: int, mark: Mark | None) -> bytes:
    """Return a record with the same value, and another index or mark."""
    return encode_index(marked_index(index, mark)) + record[INDEX_BYTES:]


def encode_index(index: int) -> bytes:
    """Encode an index as the 8-byte prefix of a stored record."""
    return index.to_bytes(INDEX_BYTES, "big")


def index_in(record: bytes) -> int:
    """Return the index in a record, without decoding the value."""
    return int.from_bytes(record[:INDEX_BYTES]) & _INDEX_MASK


def index_and_value(record: bytes) -> tuple[int, str]:
    """Return a record's index and value. This is faster than :func:`versioned`."""
    return (
        int.from_bytes(record[:INDEX_BYTES]) & _INDEX_MASK,
        record[INDEX_BYTES:].decode(),
    )


def versioned(record: bytes) -> Versioned:
    index = int.from_bytes(record[:INDEX_BYTES]) & _INDEX_MASK
    return Versioned(record[INDEX_BYTES:].decode(), index)


def extra_bytes_of(keys: Iterable[str]) -> int:
    """
    Return the memory that keys need beyond that of ASCII keys of the same lengths.

    CPython stores every character of a string in as many bytes as the widest needs.
    Once a listing has encoded a key as JSON, the string also keeps a copy in UTF-8.
    """
    size = 0
    for key in filterfalse(str.isascii, keys):
        size += _WIDE_HEADER_BYTES
        # These tests are much faster than max(key).
        if len(key.encode("latin-1", "ignore")) < len(key):
            is_astral = len(key.encode("utf-16")) > 2 * (len(key) + 1)
            size += len(key) * (3 if is_astral else 1)
        # etcd's API encodes keys in another way.
        if not key.startswith("etcd/"):
            size += len(key.encode())
    return size


class _SortedKeys(msgspec.Struct):
    """The cached order of a leaf. Each of its keys is in exactly one of the lists."""

    keys: list[str]
    #: The keys that are new since the last listing, in no particular order.
    added: list[str] = []

    def merged(self) -> list[str]:
        """Return all keys in order."""
        if _COPY_FACTOR * len(self.added) > len(self.keys):
            self.keys += self.added
            self.keys.sort()
        else:
            for key in self.added:
                insort(self.keys, key)
        self.added.clear()
        return self.keys

    def remove(self, key: str) -> bool:
        """Remove one of the keys, unless that would be slow; return whether it was."""
        position = bisect_left(self.keys, key)
        if position < len(self.keys) and self.keys[position] == key:
            del self.keys[position]
        elif _COPY_FACTOR * len(self.added) > len(self.keys):
            return False
        else:
            self.added.remove(key)
        return True


class OrderedRecords:
    """A map from strings to bytes that can list its keys in order."""

    def __init__(self, tuning: Tuning = DEFAULT_TUNING) -> None:
        self._tuning = tuning
        self._leaf_keys = tuning.leaf_keys
        self._leaf_bytes = tuning.leaf_bytes
        #: The limits of a *small* leaf. Three of them fit into one, with room to grow.
        self._small_keys = tuning.leaf_keys // 4
        self._small_bytes = tuning.leaf_bytes // 4
        #: Only longer records can make a leaf full while it has just a few keys.
        self._long_record = tuning.leaf_bytes // 256
        #: The first key of each leaf's range; the empty string for the first leaf.
        self._firsts: list[str] = [""]
        self._leaves: list[Leaf] = [{}]
        #: Bytes of keys and records in each leaf.
        self._sizes: list[int] = [0]
        #: What :func:`extra_bytes_of` returns for all keys.
        self.extra_bytes = 0
        #: The keys that match :data:`is_wide_etcd_name`, including removed ones. All
        #: maps that share leaves share this set.
        self.wide_etcd_names: set[str] = set()
        #: Has an item for each leaf while another map may change the leaves, and is
        #: empty otherwise. The ids are unique, because this map keeps its leaves alive.
        self._undo: _UndoLog = {}
        #: The number of keys, while there is an undo log.
        self._length = 0
        #: The maps that have an undo log. All maps that share leaves share this list.
        self._readers: list[ref[OrderedRecords]] = []
        #: The total cost of splitting and rebuilding leaves, in units of one put.
        self.effort = 0
        #: The sorted keys of leaves that were listed, by the first key of their range.
        self._sorted: dict[str, _SortedKeys] = {}
        #: The limit of that cache. Only frozen copies have one, since they can be many.
        self._max_sorted = inf

    def __len__(self) -> int:
        return self._length if self._undo else sum(map(len, self._leaves))

    @property
    def size(self) -> int:
        """The bytes of all keys and records, if each character of a key is one byte."""
        return sum(self._sizes)

    def get(self, key: str) -> bytes | None:
        leaf = self._leaves[bisect_right(self._firsts, key) - 1]
        if self._undo and (saved := self._undo[id(leaf)].get(key)) is not None:
            return None if saved is _ABSENT else saved
        return leaf.get(key)

    def get_all(self, keys: Sequence[str]) -> list[bytes | None]:
        """Like :meth:`get`, but faster for many keys."""
        if self._undo or len(keys) < self._tuning.keys_at_once:
            return [*map(self.get, keys)]
        firsts = self._firsts
        leaves = self._leaves
        ordered = sorted(keys)
        after = bisect_right(firsts, ordered[0])
        last = bisect_right(firsts, ordered[-1], after)
        if after == last:
            return [*map(leaves[after - 1].get, keys)]
        if last - after < len(keys) // 4 and keys == ordered:
            # Neighbours, as in a page, are fetched a leaf at a time.
            cuts = [0, *(bisect_left(keys, it) for it in firsts[after:last]), len(keys)]
            found: list[bytes | None] = []
            for number, (start, end) in enumerate(pairwise(cuts), after - 1):
                found += map(leaves[number].get, keys[start:end])
            return found
        return [leaves[bisect_right(firsts, key) - 1].get(key) for key in keys]

    def find_all(self, keys: Sequence[str]) -> Leaf:
        """Return those of the keys that have a non-empty record, with that record."""
        if len(keys) < self._tuning.keys_at_once:
            return {key: record for key in keys if (record := self.get(key))}
        found = self.get_all(keys)
        return dict(zip(compress(keys, found), filter(None, found), strict=True))

    def put_all(self, keys: Sequence[str], records: Sequence[bytes]) -> Leaf:
        """
        Store a record for each key. If a key repeats, its last record wins.

        :return: the first record that was replaced, by key.
        """
        # This is the hot path for writes, so it does little work per key.
        firsts = self._firsts
        leaves = self._leaves
        sizes = self._sizes
        logs = self._begin_change() if self._readers else None
        replaced: Leaf = {}
        # A keyword for zip() would cost as much as one more key.
        for position, key in enumerate(keys):
            record = records[position]
            number = bisect_right(firsts, key) - 1
            leaf = leaves[number]
            if logs:
                _save(logs, leaf, key, record)
            before = leaf.get(key)
            leaf[key] = record
            if before is None:
                sizes[number] += len(key) + len(record)
                if not key.isascii():
                    self._count_added((key,))
                if firsts[number] in self._sorted:
                    self._sorted[firsts[number]].added.append(key)
            else:
                replaced.setdefault(key, before)
                if not (growth := len(record) - len(before)):
                    continue
                sizes[number] += growth
                if growth < 0 and len(before) > self._long_record:
                    self._compact(number)
                    continue
            if len(leaf) > self._leaf_keys or sizes[number] > self._leaf_bytes:
                self._split_if_large(number)
        return replaced

    def _count_added(self, keys: Sequence[str]) -> None:
        """Account for those of some new keys that are not ASCII."""
        if extra_bytes := extra_bytes_of(keys):
            self.extra_bytes += extra_bytes
            self.wide_etcd_names.update(filter(is_wide_etcd_name, keys))

    def insert_all(self, keys: Sequence[str], records: Sequence[bytes]) -> None:
        """Like :meth:`put_all` for distinct, absent keys, but faster for neighbours."""
        lowest = min(keys)
        firsts = self._firsts
        number = bisect_right(firsts, lowest) - 1
        is_in_one_leaf = bisect_right(firsts, max(keys), number) == number + 1
        if self._readers or firsts[number] in self._sorted or not is_in_one_leaf:
            self.put_all(keys, records)
        else:
            self._add_run(number, lowest, keys, records)

    def append_all(self, keys: Sequence[str], records: Sequence[bytes]) -> bool:
        """
        Store one or more new keys in bulk, and return whether that was possible.

        It is if they are in ascending order and follow all existing keys, and if the
        map has no copies. Otherwise nothing changes.
        """
        leaf = self._leaves[-1]
        is_sorted = all(map(lt, keys, keys[1:], strict=False))
        if self._readers or not is_sorted or (leaf and keys[0] <= max(leaf)):
            return False
        size = sum(map(len, keys)) + sum(map(len, records))
        if leaf and (
            len(leaf) + len(keys) > self._leaf_keys
            or self._sizes[-1] + size > self._leaf_bytes
        ):
            self._firsts.append(keys[0])
            self._leaves.append({})
            self._sizes.append(0)
        self._sorted.pop(self._firsts[-1], None)
        self._leaves[-1].update(zip(keys, records, strict=True))
        self._sizes[-1] += size
        self._count_added(keys)
        self._split_if_large(len(self._leaves) - 1)
        return True

    def remove(self, key: str) -> bool:
        """Remove a key; return whether it existed."""
        number = bisect_right(self._firsts, key) - 1
        logs = self._begin_change() if self._readers else None
        leaf = self._leaves[number]
        record = leaf.get(key)
        if record is None:
            return False
        if logs:
            _save(logs, leaf, key, _ABSENT)
        del leaf[key]
        first = self._firsts[number]
        if first in self._sorted and not self._sorted[first].remove(key):
            del self._sorted[first]
        self._sizes[number] -= len(key) + len(record)
        if not key.isascii():
            self.extra_bytes -= extra_bytes_of((key,))
        # A fuller leaf is neither small nor much smaller than its table.
        if 2 * len(leaf) <= self._leaf_keys:
            self._compact(number)
        return True

    def remove_all(self, keys: list[str]) -> list[str]:
        """Remove distinct keys; return those that existed, in the given order."""
        if len(keys) < self._tuning.keys_at_once:
            return [*filter(self.remove, keys)]
        found: list[str] = []
        for number, run in self._by_leaf(sorted(keys)):
            if self._is_much_of(number, run):
                found += self._replace_without(number, run)
                self._compact(number)
            else:
                found += filter(self.remove, run)
        if len(found) == len(keys):
            return keys
        return [*filter(set(found).__contains__, keys)]

    def update(self, items: Leaf) -> None:
        """Like :meth:`put_all`, but faster if many keys are neighbours."""
        for number, run in self._by_leaf(sorted(items)):
            records = [*map(items.__getitem__, run)]
            if not self._is_much_of(number, run):
                self.put_all(run, records)
                continue
            self._replace_without(number, run)
            self._add_run(number, run[0], run, records)

    def _add_run(
        self, number: int, lowest: str, keys: Sequence[str], records: Sequence[bytes]
    ) -> None:
        """Add absent keys to an unshared leaf whose sorted keys are not cached."""
        if len(self._leaves[number]) + len(keys) > self._leaf_keys:
            number = self._cut_before(number, lowest)
        self._leaves[number].update(zip(keys, records, strict=True))
        self._sizes[number] += sum(map(len, keys)) + sum(map(len, records))
        self._count_added(keys)
        self._split_if_large(number)

    def _cut_before(self, number: int, key: str) -> int:
        """
        Split an unshared leaf at a key if few keys follow it; return that key's leaf.

        Rising keys then fill one leaf after another, and are not copied by a split.
        """
        leaf = self._leaves[number]
        later = [*filter(key.__le__, leaf)]
        if 2 * len(later) >= len(leaf):
            return number
        upper = {each: leaf.pop(each) for each in later}
        size = sum(map(len, upper)) + sum(map(len, upper.values()))
        self._sizes[number] -= size
        self._firsts.insert(number + 1, key)
        self._leaves.insert(number + 1, upper)
        self._sizes.insert(number + 1, size)
        return number + 1

    def _by_leaf(self, keys: list[str]) -> Iterator[tuple[int, list[str]]]:
        """Divide sorted keys among the leaves, which the caller may change at once."""
        self._begin_change()
        end = len(keys)
        while end:
            number = bisect_right(self._firsts, keys[end - 1]) - 1
            start = bisect_left(keys, self._firsts[number], 0, end)
            yield number, keys[start:end]
            end = start

    def _is_much_of(self, number: int, keys: Collection[str]) -> bool:
        """Whether copying a leaf is cheaper than changing these keys one by one."""
        return _COPY_FACTOR * len(keys) > len(self._leaves[number])

    def _replace_without(self, number: int, keys: list[str]) -> list[str]:
        """Replace a leaf with a copy that lacks some keys; return those that it had."""
        self._sorted.pop(self._firsts[number], None)
        # No other map shares the copy, so its changes need no undo log.
        leaf = self._leaves[number] = self._leaves[number].copy()
        found = [*filter(leaf.__contains__, keys)]
        records = map(leaf.pop, found)
        self._sizes[number] -= sum(map(len, found)) + sum(map(len, records))
        self.extra_bytes -= extra_bytes_of(found)
        return found

    def remove_batch(self, prefix: str) -> Leaf:
        """
        Remove one batch of the keys that begin with a prefix.

        The batch consists of the matching keys in the first leaf that has any.

        :return: the removed records in key order; empty once no key has the prefix.
        """
        self._begin_change()
        found = next(self.items(prefix, None), None)
        if found is None:
            return {}
        number = bisect_right(self._firsts, found[0]) - 1
        leaf = self._leaves[number]
        keys = self._sorted.pop(self._firsts[number]).merged()
        start = bisect_left(keys, prefix)
        end = bisect_right(keys, prefix, start, key=lambda key: key[: len(prefix)])
        # A new leaf, so the old one stays as it is for the maps that share it.
        rest = {key: leaf[key] for key in keys[:start] + keys[end:]}
        self._leaves[number] = rest
        self._sizes[number] = sum(map(len, rest)) + sum(map(len, rest.values()))
        self.extra_bytes -= extra_bytes_of(keys[start:end])
        self._compact(number)
        return {key: leaf[key] for key in keys[start:end]}

    def _compact(self, number: int) -> None:
        """Merge, remove or rebuild a leaf that has shrunk, if it wastes memory."""
        leaf = self._leaves[number]
        start, end = number, number + 1
        if self._is_small(number):
            if start and self._is_small(start - 1):
                start -= 1
            if end < len(self._leaves) and self._is_small(end):
                end += 1
        if end - start > 1:
            self._rebuild(start, end)
        elif number and not leaf:
            # The previous leaf takes over its range.
            self._drop_sorted(number)
            del self._leaves[number], self._firsts[number], self._sizes[number]
        elif leaf.__sizeof__() > _TABLE_BYTES_PER_KEY * (len(leaf) + _SPARE_KEYS):
            self._rebuild(start, end)

    def _drop_sorted(self, number: int) -> None:
        """Forget the order of a leaf that goes away, and let the cache shrink."""
        cache = self._sorted
        cache.pop(self._firsts[number], None)
        if cache.__sizeof__() > _TABLE_BYTES_PER_KEY * (len(cache) + _SPARE_KEYS):
            self._sorted = dict(cache.items())

    def _is_small(self, number: int) -> bool:
        return (
            len(self._leaves[number]) <= self._small_keys
            and self._sizes[number] <= self._small_bytes
        )

    def _rebuild(self, start: int, end: int) -> None:
        """Replace a run of leaves with a new one, whose table fits its keys."""
        merged: Leaf = {}
        for number in range(start, end):
            merged.update(self._leaves[number])
            self._drop_sorted(number)
        self.effort += len(merged) // 20
        self._leaves[start:end] = [merged]
        self._sizes[start:end] = [sum(self._sizes[start:end])]
        del self._firsts[start + 1 : end]

    def _split_if_large(self, number: int) -> None:
        """Split a leaf into halves by size, repeatedly, until no part is too large."""
        leaf = self._leaves[number]
        size = self._sizes[number]
        if len(leaf) <= self._leaf_keys and (
            size <= self._leaf_bytes or len(leaf) == 1
        ):
            return
        self.effort += len(leaf) // 5
        self._sorted.pop(self._firsts[number], None)
        # Large writes spend much of their time here, so do little work per key. Sorting
        # a sample of the keys is enough to find one near the middle.
        stride = len(leaf) // self._tuning.sampled_keys + 1
        keys = sorted(islice(leaf, 0, None, stride))
        records = map(leaf.__getitem__, keys)
        sizes = [*accumulate(map(add, map(len, keys), map(len, records), strict=False))]
        cut = keys[min(max(bisect_right(sizes, sizes[-1] / 2), 1), len(keys) - 1)]
        # A single pass, because in a large map each visit to a key misses the cache.
        lower: Leaf = {}
        upper: Leaf = {}
        lower_size = 0
        for key, record in leaf.items():
            if key < cut:
                lower[key] = record
                lower_size += len(key) + len(record)
            else:
                upper[key] = record
        self._leaves[number : number + 1] = lower, upper
        self._sizes[number : number + 1] = lower_size, size - lower_size
        self._firsts.insert(number + 1, cut)
        self._split_if_large(number + 1)
        self._split_if_large(number)

    def items(self, prefix: str, after: str | None) -> Iterator[tuple[str, bytes]]:
        """
        Yield each key that begins with a prefix, and its record, in key order.

        The map must not change during the iteration.

        :param after: start after this key, whether or not it exists; ``None`` starts
            with the first key.
        """
        start = prefix if after is None else max(prefix, after + "\0")
        for leaf, keys in self._runs(prefix, start):
            undo = self._undo.get(id(leaf))
            for key in keys:
                yield key, undo[key] if undo and key in undo else leaf[key]

    def keys(self, prefix: str, first: str) -> Iterator[str]:
        """Like :meth:`items`, but yield only the keys, and start at ``first``."""
        runs = self._runs(prefix, max(prefix, first))
        return chain.from_iterable(keys for _, keys in runs)

    def select(self, low: bytes, high: bytes) -> Iterator[Leaf]:
        """
        Yield from each leaf the items whose records sort from ``low`` up to ``high``.

        The map may change in between. A key that changes may then be missed.
        """
        for leaf in [*self._leaves]:
            if undo := self._undo.get(id(leaf)):
                leaf = {key: undo.get(key) or leaf[key] for key in self._keys_in(leaf)}
            yield {key: record for key, record in leaf.items() if low <= record < high}

    def keys_before(self, end: str) -> Iterator[str]:
        """Yield the keys before ``end``, last first. The map must not change."""
        for number in reversed(range(bisect_left(self._firsts, end))):
            keys = self._sorted_keys(self._firsts[number], self._leaves[number])
            yield from map(keys.__getitem__, reversed(range(bisect_left(keys, end))))

    def count(self, first: str, end: str) -> int:
        """Return the number of keys from ``first`` up to, but excluding, ``end``."""
        if end <= first:
            return 0
        low = bisect_right(self._firsts, first) - 1
        high = bisect_right(self._firsts, end, low) - 1
        leaves = self._leaves[low:high]
        count = sum(map(self._length_of if self._undo else len, leaves))
        return count + self._rank(high, end) - self._rank(low, first)

    def _rank(self, number: int, key: str) -> int:
        """Return how many keys of a leaf sort before a key."""
        keys = self._sorted_keys(self._firsts[number], self._leaves[number])
        return bisect_left(keys, key)

    def _length_of(self, leaf: Leaf) -> int:
        """Return how many keys a map with an undo log has in a leaf."""
        undo = self._undo[id(leaf)].items()
        return len(leaf) + sum((it is not _ABSENT) - (key in leaf) for key, it in undo)

    def _runs(self, prefix: str, start: str) -> Iterator[tuple[Leaf, Iterator[str]]]:
        """Yield each leaf from ``start`` on, with its keys that have the prefix."""
        beginning = itemgetter(slice(len(prefix)))
        for number in range(bisect_right(self._firsts, start) - 1, len(self._firsts)):
            first = self._firsts[number]
            leaf = self._leaves[number]
            if first > start and not first.startswith(prefix):
                return
            keys = self._sorted_keys(first, leaf)
            end = bisect_right(keys, prefix, key=beginning)
            if first >= start and end == len(keys):
                yield leaf, iter(keys)
            else:
                yield leaf, map(keys.__getitem__, range(bisect_left(keys, start), end))

    def _sorted_keys(self, first: str, leaf: Leaf) -> list[str]:
        """
        Return a leaf's keys in sorted order, and cache the result.

        If the cache is full, its oldest item is evicted.
        """
        cached = self._sorted.get(first)
        if cached is None:
            if len(self._sorted) >= self._max_sorted:
                del self._sorted[next(iter(self._sorted))]
            cached = self._sorted[first] = _SortedKeys(sorted(self._keys_in(leaf)))
        return cached.merged() if cached.added else cached.keys

    def _keys_in(self, leaf: Leaf) -> Collection[str]:
        """Return the keys that this map has in a leaf, in no particular order."""
        undo = self._undo.get(id(leaf))
        if not undo:
            return leaf
        keys = [key for key in leaf if key not in undo]
        return keys + [key for key, saved in undo.items() if saved is not _ABSENT]

    # Frozen copies and drafts.

    def freeze(self) -> OrderedRecords:
        """
        Return a read-only copy of the map, unaffected by later writes.

        Any number of copies may exist. Each makes writes a little slower until it is
        released or garbage collected.
        """
        frozen = self._share_leaves()
        frozen._max_sorted = self._tuning.sorted_leaves
        frozen._start_undo_log(len(self), self._undo)
        return frozen

    def drain(self) -> Iterator[tuple[str, bytes]]:
        """
        Yield each key in a frozen copy, with its record, in key order.

        This consumes the copy: each leaf is dropped from it once it has been read.
        Afterwards it supports only :meth:`release`.
        """
        for number, leaf in enumerate(self._leaves):
            undo = self._undo[id(leaf)]
            for key in sorted(self._keys_in(leaf)):
                yield key, undo[key] if key in undo else leaf[key]
            del self._undo[id(leaf)]
            self._leaves[number] = {}

    def checksums(self) -> Iterator[int]:
        """
        Yield a number for each leaf of a frozen copy, consuming it like :meth:`drain`.

        Their sum depends only on the keys and records, not on how leaves were split.
        """
        for number, leaf in enumerate(self._leaves):
            undo = self._undo.pop(id(leaf))
            self._leaves[number] = {}
            items = leaf | undo if undo else leaf
            for key, saved in undo.items():
                if saved is _ABSENT:
                    del items[key]
            yield sum(
                map(
                    crc32,
                    items.values(),
                    map(crc32, map(str.encode, items)),
                    strict=False,
                )
            )

    def draft(self) -> OrderedRecords:
        """
        Return a working copy, to be modified and then passed to :meth:`adopt`.

        Meanwhile this map may be read and frozen. Changing it, or starting another
        draft, abandons the working copy, which must not be used again.
        """
        self._begin_change()
        draft = self._share_leaves()
        self._start_undo_log(len(self), {})
        return draft

    @property
    def has_draft(self) -> bool:
        """Whether a change to this map would abandon a :meth:`draft`."""
        return bool(self._undo)

    def adopt(self, draft: OrderedRecords) -> list[Leaf]:
        """
        Replace the contents with a working copy, which must not be used again.

        :return: the data that was replaced, for the caller to free piece by piece.
        """
        kept = set(map(id, draft._leaves))
        still_sorted = self._sorted_in(draft)
        replaced = [leaf for leaf in self.release() if id(leaf) not in kept]
        self._sorted = still_sorted
        self._firsts = draft._firsts
        self._leaves = draft._leaves
        self._sizes = draft._sizes
        self.extra_bytes = draft.extra_bytes
        return replaced

    def _sorted_in(self, draft: OrderedRecords) -> dict[str, _SortedKeys]:
        """Bring the cached orders up to a draft, except where that would be slow."""
        valid = {}
        for number, first in enumerate(draft._firsts):
            leaf = draft._leaves[number]
            cached = self._sorted.get(first)
            undo = self._undo.get(id(leaf))
            if cached is None or undo is None or draft._is_much_of(number, undo):
                continue
            if undo.keys() <= leaf.keys():
                cached.added += [key for key, old in undo.items() if old is _ABSENT]
                valid[first] = cached
        return valid

    def release(self) -> list[Leaf]:
        """Remove all keys, and return the data for the caller to free in pieces."""
        data = [*self._leaves, *filter(None, self._undo.values())]
        self._firsts = [""]
        self._leaves = [{}]
        self._sizes = [0]
        self._sorted = {}
        self._undo = {}
        self.extra_bytes = 0
        return data

    def _share_leaves(self) -> OrderedRecords:
        other = OrderedRecords(self._tuning)
        other._firsts = [*self._firsts]
        other._leaves = [*self._leaves]
        other._sizes = [*self._sizes]
        other._readers = self._readers
        other.wide_etcd_names = self.wide_etcd_names
        other.extra_bytes = self.extra_bytes
        return other

    def _start_undo_log(self, length: int, inherited: _UndoLog) -> None:
        # Pruning here too keeps the list short in a map that is never changed.
        self._open_undo_logs()
        self._undo = {id(leaf): {} for leaf in self._leaves}
        self._undo.update((leaf_id, undo.copy()) for leaf_id, undo in inherited.items())
        self._length = length
        self._readers.append(ref(self))

    def _open_undo_logs(self) -> list[_UndoLog]:
        """Return the undo logs that are in use, and forget the other readers."""
        alive = (reader() for reader in self._readers)
        readers = [each for each in alive if each is not None and each._undo]
        self._readers[:] = map(ref, readers)
        return [reader._undo for reader in readers]

    def _begin_change(self) -> list[_UndoLog]:
        """Roll back any abandoned draft; return the undo logs that a change affects."""
        own, self._undo = self._undo, {}
        logs = self._open_undo_logs()
        if own:
            for leaf in self._leaves:
                for key, saved in own[id(leaf)].items():
                    _save(logs, leaf, key, saved)
                    if saved is _ABSENT:
                        del leaf[key]
                    else:
                        leaf[key] = saved
        return logs


def _save(logs: list[_UndoLog], leaf: Leaf, key: str, new: bytes) -> None:
    """Save a key's record for the maps that share a leaf, before it becomes ``new``."""
    before = leaf.get(key, _ABSENT)
    for log in logs:
        undo = log.get(id(leaf))
        # Keys that come and go must not make the log grow without bound.
        if undo is not None and undo.setdefault(key, before) is new:
            del undo[key]
