"""
How etcd keys and leases are stored as hraftd keys.

``etcd/key/K``
    The etcd key ``K``, with one character per byte to preserve the sort order. The
    value is preceded by a header line with the create revision (0 if it equals the
    index of the key's last change), the version, the lease, and whether the value is
    text or base64. A value without a header line, such as one set through hraftd's own
    API, is used unchanged.
``etcd/lease/ID``
    A lease, stored with a TTL. The value is the number of seconds granted, followed by
    the value of ``etcd/paused`` when the deadline was set, unless that was 0.
``etcd/leased/ID/K``
    An *attachment key*, which records that the key ``K`` is attached to that lease.
``etcd/paused``
    Milliseconds of cluster time that did not count against leases.
``etcd/created``
    Rewritten whenever an etcd key is created, so that a transaction can require that no
    key was created. If its value is the string ``changed``, it is rewritten whenever an
    etcd key changes in any way.
``etcd/compacted``
    The revision of the latest compaction.
``etcd/members``
    The members that were added or removed; see :mod:`hraftd.node.gateway.etcd.roster`.
``etcd/floor``, ``etcd/floor-needed``
    Never stored, only deleted; see :mod:`hraftd.node.kv.etcd.revisions`.

hraftd 0.3.0 used the same layout, but did not record pauses and never wrote
``changed``. No function here may raise on a malformed value: every node runs this code
when it applies a log entry, so an exception would stop all nodes at the same entry.
"""

from __future__ import annotations

import binascii
import re
from base64 import b64decode
from contextlib import suppress
from functools import lru_cache
from itertools import takewhile
from operator import itemgetter
from struct import unpack
from typing import TYPE_CHECKING, Any

import msgspec
import pybase64

from hraftd.node.kv.records import INDEX_BYTES, record_of, unpack_index

if TYPE_CHECKING:
    from collections.abc import Iterable

KEYS = "etcd/key/"
LEASES = "etcd/lease/"
LEASED = "etcd/leased/"
PAUSED = "etcd/paused"
CREATED = "etcd/created"
COMPACTED = "etcd/compacted"
MEMBERS = "etcd/members"
MINIMUM = "etcd/floor"
MINIMUM_NEEDED = "etcd/floor-needed"
TRACKS_ALL = "changed"

#: Every name that etcd's API uses begins with one of these.
RESERVED = KEYS, LEASES, LEASED, PAUSED, CREATED, COMPACTED, MEMBERS, MINIMUM

#: Sorts after every character that a name can have.
LAST_CHARACTER = "\U0010ffff"

#: The line before a value: the create revision, the version, the lease and the kind.
LINE = re.compile(rb"(\d{1,19}) (\d{1,19}) (-[1-9]\d{0,18}|\d{1,19}) (text|base64)\n")

_KEY_NAME = re.compile(f"{KEYS}[\0-\xff]+")
_LEASE_NAME = re.compile(f"{LEASES}(-?[1-9][0-9]{{0,18}})")

#: The start of a record: its index, and as many bytes of its line.
_HEAD_BYTES = 2 * INDEX_BYTES
_HEAD_OF = itemgetter(slice(_HEAD_BYTES))

#: The value of a lease or of ``etcd/paused``.
_NUMBERS = re.compile(rb"(\d{1,15})(?: (\d{1,15}))?")

#: The index of a stored key's last change, and its value in UTF-8.
type Stored = tuple[int, bytes]

#: A response or part of one, keyed by field name.
type Response = dict[str, Any]


def omit_defaults(**fields: Any) -> Response:
    """Format fields as etcd does, with numbers as strings and empty fields omitted."""
    return {
        name: str(value) if type(value) is int else value
        for name, value in fields.items()
        if value
    }


def name_of(key: bytes) -> str:
    """Return the hraftd key name under which an etcd key is stored."""
    return KEYS + key.decode("latin-1")


def key_of(name: str) -> bytes:
    """Return the etcd key for a stored name; the inverse of :func:`name_of`."""
    return name[len(KEYS) :].encode("latin-1", "replace")


def is_key_name(name: str) -> bool:
    """Return whether a name is one that :func:`name_of` gives to a valid key."""
    return _KEY_NAME.fullmatch(name) is not None


def is_lease_name(name: str) -> bool:
    """Return whether a name is one under which etcd's API could store a lease."""
    match = _LEASE_NAME.fullmatch(name)
    return match is not None and -(2**63) <= int(match[1]) < 2**63


def attachment_of(lease: int, name: str) -> str:
    """Return the name of the attachment key that ties an etcd key to a lease."""
    return f"{LEASED}{lease}/{name[len(KEYS) :]}"


def split_attachment(attachment: str) -> tuple[str, str]:
    """Split an attachment key into the lease id and the attached key's stored name."""
    lease, _, key = attachment[len(LEASED) :].partition("/")
    return lease, KEYS + key


def attached_names(attachments: list[str]) -> list[str]:
    """Return the name that :func:`split_attachment` finds in each sorted attachment."""
    end = attachments[0].find("/", len(LEASED)) + 1
    if end and attachments[-1].startswith(attachments[0][:end]):
        # They all belong to one lease.
        return [KEYS + attachment[end:] for attachment in attachments]
    return [split_attachment(attachment)[1] for attachment in attachments]


def parse_numbers(stored: Stored | None) -> tuple[int, int]:
    """
    Return the two numbers stored in a lease or in ``etcd/paused``.

    A missing number is returned as 0. If the value is malformed, both are 0.
    """
    return (0, 0) if stored is None or len(stored[1]) > 31 else _numbers_in(stored[1])


@lru_cache(256)
def _numbers_in(value: bytes) -> tuple[int, int]:
    """Parse a short value. Most leases have one of a few values."""
    match = _NUMBERS.fullmatch(value)
    return (0, 0) if match is None else (int(match[1]), int(match[2] or 0))


def compacted_revision(stored: Stored | None) -> int:
    """Return the revision in ``etcd/compacted``, or 0 if there is no valid one."""
    if stored is None or len(stored[1]) > 19 or not stored[1].isdigit():
        return 0
    revision = int(stored[1])
    return revision if revision <= stored[0] else 0


class Span(msgspec.Struct, frozen=True):
    """A range of stored key names."""

    #: The prefix shared by all names in the range.
    prefix: str
    #: The inclusive start.
    first: str
    #: The exclusive end; ``None`` if the range runs to the end of the prefix.
    end: str | None = None

    @property
    def stop(self) -> str:
        """The exclusive end, even if the range runs to the end of the prefix."""
        return self.end or self.prefix + LAST_CHARACTER

    @property
    def is_one_key(self) -> bool:
        return self.end == self.first + "\0"

    def __contains__(self, name: str) -> bool:
        is_before_end = self.end is None or name < self.end
        return name.startswith(self.prefix) and name >= self.first and is_before_end


def span_of(key: bytes, range_end: bytes) -> Span:
    """Return a request's key range, which is one key if ``range_end`` is empty."""
    first = name_of(key)
    end = name_of(range_end)
    if not range_end:
        return Span(first, first, first + "\0")
    if range_end == b"\0":
        return Span(KEYS, first)
    # A prefix range ends at the prefix with its last byte below 255 incremented.
    stem = key.rstrip(b"\xff")
    if stem and range_end == stem[:-1] + bytes([stem[-1] + 1]):
        return Span(first, first)
    return Span(common_prefix(first, end), first, end)


def bounds_of(key: bytes, range_end: bytes) -> tuple[str, str]:
    """Return the first name in a request's key range, and its exclusive end."""
    first = name_of(key)
    if range_end == b"\0":
        return first, KEYS + LAST_CHARACTER
    return first, name_of(range_end) if range_end else first + "\0"


def shared_prefix(key: bytes, range_end: bytes) -> str:
    """
    Return the longest prefix that the names of all possible keys in a range share.

    A user needs access rights to this prefix. It can be longer than the prefix of the
    range's :class:`Span`: the second page of ``app/`` runs from ``app/x`` to ``app0``,
    which only have ``app`` in common.
    """
    if range_end != b"\0" and range_end <= key:
        # A single key, whose end is empty, or an empty range.
        return span_of(key, range_end).prefix
    # The last possible key, apart from an endless run of 0xff bytes.
    if range_end == b"\0":
        last = b""
    elif range_end.endswith(b"\0"):
        return common_prefix(name_of(key), name_of(range_end[:-1]))
    else:
        last = range_end[:-1] + bytes([range_end[-1] - 1])
    return common_prefix(name_of(key), name_of(last.ljust(len(key), b"\xff")))


def common_prefix(first: str, second: str) -> str:
    same = takewhile(lambda pair: pair[0] == pair[1], zip(first, second, strict=False))
    return "".join(one for one, _ in same)


def from_base64(value: bytes) -> bytes:
    """Decode a stored value whose header line says that it is base64."""
    try:
        # The last argument is `validate`. As a keyword, it would slow down large pages.
        return pybase64.b64decode(value, None, True)
    except binascii.Error:
        # Every release must read a malformed value alike.
        with suppress(binascii.Error):
            return b64decode(value)
        return value


def leases_in(records: Iterable[bytes | None], start: int) -> list[int | None]:
    """
    Return the lease that :meth:`KeyValue.read` finds in each value that exists.

    :param start: where the value begins in a record.
    """
    leases: list[int | None] = []
    for record in records:
        if record is None:
            leases.append(None)
        else:
            line = LINE.match(record, start)
            leases.append(int(line[3]) if line else 0)
    return leases


def revisions_in(records: list[bytes], *, signed: bool) -> tuple[list[int], list[int]]:
    """Return the create and mod revisions that :meth:`KeyValue.read` finds."""
    # The keys of locks are seldom written again, so each line begins with a zero.
    count = len(records)
    heads = b"".join(map(_HEAD_OF, records))
    first, second = (heads[INDEX_BYTES + at :: _HEAD_BYTES] for at in (0, 1))
    is_aligned = len(heads) == count * _HEAD_BYTES
    if is_aligned and (first, second) == (b"0" * count, b" " * count):
        changed = [*unpack(f">{2 * count}Q", heads)[::2]]
        return changed, changed
    changed = [index for (index,) in map(unpack_index, records)]
    created = changed.copy()
    for place, record in enumerate(records):
        if record[INDEX_BYTES : INDEX_BYTES + 2] != b"0 ":
            line = LINE.match(record, INDEX_BYTES)
            if line and (signed or int(line[3]) >= 0):
                created[place] = int(line[1]) or changed[place]
    return created, changed


def written(value: bytes, created: int, version: int, lease: int) -> str:
    """Encode a value for storage, after a header line with these numbers."""
    try:
        kind = "text"
        text = value.decode()
    except UnicodeDecodeError:
        kind = "base64"
        text = pybase64.b64encode_as_string(value)
    return f"{created} {version} {lease} {kind}\n{text}"


class KeyValue(msgspec.Struct, frozen=True):
    """A key with its value and etcd metadata."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int = 1
    lease: int = 0

    @classmethod
    def read(cls, name: str, stored: Stored, signed: bool = True) -> KeyValue:
        """
        Decode an etcd key and its metadata from a stored name and value.

        :param signed: false to treat a header line with a negative lease as part of the
            value, as releases up to 0.7.0 do.
        """
        index, text = stored
        line = LINE.match(text)
        if line and ((lease := int(line[3])) >= 0 or signed):
            value = text[line.end() :]
            if line[4] == b"base64":
                value = from_base64(value)
            created = int(line[1]) or index
            return cls(key_of(name), value, created, index, int(line[2]), lease)
        return cls(key_of(name), text, index, index)

    @classmethod
    def of(cls, name: str, record: bytes) -> KeyValue:
        """Like :meth:`read`, for a record."""
        return cls.read(name, (unpack_index(record)[0], record[INDEX_BYTES:]))

    def record(self) -> bytes:
        """Return the record that holds :meth:`written`."""
        return record_of(self.mod_revision, self.written())

    def written(self) -> str:
        """Encode the value and its etcd metadata for storage."""
        is_new = self.create_revision == self.mod_revision
        created = 0 if is_new else self.create_revision
        return written(self.value, created, self.version, self.lease)

    def shown(self, *, keys_only: bool = False) -> Response:
        """Return this key-value pair as the JSON fields of an etcd response."""
        # Every key in a response needs this, and omit_defaults() is much slower.
        shown: Response = {"key": self.key} if self.key else {}
        if self.create_revision:
            shown["create_revision"] = f"{self.create_revision}"
        if self.mod_revision:
            shown["mod_revision"] = f"{self.mod_revision}"
        if self.version:
            shown["version"] = f"{self.version}"
        if self.value and not keys_only:
            shown["value"] = self.value
        if self.lease:
            shown["lease"] = f"{self.lease}"
        return shown


def metadata_in(record: bytes) -> KeyValue:
    """Like :meth:`KeyValue.of`, but leave the key and the value empty."""
    [index] = unpack_index(record)
    if (line := LINE.match(record, INDEX_BYTES)) is None:
        return KeyValue(b"", b"", index, index)
    created, version, lease, _ = line.groups()
    return KeyValue(b"", b"", int(created) or index, index, int(version), int(lease))


def values_to_store(
    name: str, before: KeyValue | None, after: KeyValue | None
) -> dict[str, str | None]:
    """
    Return the changes that set or delete an etcd key, and attach it to its lease.

    :return: the new value of each name, in order; ``None`` removes a name.
    """
    value = None if after is None else after.written()
    return {name: value, **attachments_to_store(name, before, after)}


def attachments_to_store(
    name: str, before: KeyValue | None, after: KeyValue | None
) -> dict[str, str | None]:
    """Return the part of :func:`values_to_store` that concerns leases."""
    values: dict[str, str | None] = {}
    old = before.lease if before else 0
    new = after.lease if after else 0
    if old and old != new:
        values[attachment_of(old, name)] = None
    if new:
        values[attachment_of(new, name)] = ""
    return values
