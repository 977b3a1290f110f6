"""
Random requests for etcd's API, and the ways in which a client may spell them.

The generator avoids only the differences from etcd that ``docs/reference/etcd.rst``
lists.
"""

from base64 import b64decode, b64encode, encodebytes
from enum import Enum
from itertools import permutations
from typing import TYPE_CHECKING, Any

from attrs import define, field, frozen

if TYPE_CHECKING:
    from collections.abc import Iterator
    from random import Random

#: A request or a part of it. Unlike JSON, it has bytes, enumerations and revisions.
type Fields = dict[str, Any]

SortOrder = Enum("SortOrder", "NONE ASCEND DESCEND", start=0)
SortTarget = Enum("SortTarget", "KEY VERSION CREATE MOD VALUE", start=0)
Target = Enum("Target", "VERSION CREATE MOD VALUE LEASE", start=0)
Result = Enum("Result", "EQUAL GREATER LESS NOT_EQUAL", start=0)
Filter = Enum("Filter", "NOPUT NODELETE", start=0)

#: A revision that neither server reaches.
FUTURE = 10**12

#: As the end of a range, selects all keys from the start of the range onwards.
NO_END = b"\0"

#: Bytes that sort next to each other, and bytes that are special in hraftd's storage.
_BYTES = b"\x00\x01\n /0ab\x7f\x80\xc3\xfe\xff"
_KEYS = (
    b"\0",
    b"\0\0",
    b"a",
    b"a\0",
    b"a\xff",
    b"a\xff\xff",
    b"b",
    b"\xff",
    b"\xff\xff",
)
_VALUES = (
    *(b"", b"1", b"10", b"2", b"\0", b"\xff", b"\xc3", b"\xed\xa0\x80", b"\r\n"),
    *("\xe9".encode(), "\uffff".encode(), "\U0001f600".encode()),
    *(b"7 7 7 text\nx", b"0 1 0 base64\neA==", bytes(range(256)), b"long" * 500),
)
_LEASES = (1, 10, 11, 2**53 + 1, 2**63 - 1, -1, -(2**63))

#: In seconds, long enough that no lease expires during a test.
_TTLS = (3600, 86_400, 10**8)

_MAX_DEPTH = 3


@frozen
class Revision:
    """An etcd revision, which has to be translated for hraftd."""

    number: int
    #: Added after the translation.
    offset: int = 0


@define
class Generator:
    """Generates requests for a few dozen keys, so that they often collide."""

    _random: Random
    #: etcd's current revision.
    revision: int = 1
    #: The revision of the latest compaction.
    compacted: int = 0
    #: Keys as etcd has recently returned them, for comparisons that hold.
    recent: list[Fields] = field(factory=list)
    _keys: list[bytes] = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._keys = [*_KEYS, *(self._new_key() for _ in range(20))]

    def request(self) -> tuple[str, Fields]:
        """Return a path after ``/v3/``, and a request for it."""
        weighted = (
            (25, "kv/put", self._put),
            (25, "kv/range", self._range),
            (4, "kv/deleterange", self._delete),
            (32, "kv/txn", self._supported_txn),
            (5, "lease/grant", self._grant),
            (1, "lease/revoke", self._lease),
            (1, "kv/lease/revoke", self._lease),
            (2, "lease/keepalive", self._lease),
            (2, "lease/timetolive", self._time_to_live),
            (1, "kv/lease/timetolive", self._time_to_live),
            (1, "lease/leases", dict),
            (1, "kv/lease/leases", dict),
            (1, "kv/compaction", self._refused_compaction),
        )
        weights = [weight for weight, _, _ in weighted]
        [(_, path, make)] = self._random.choices(weighted, weights)
        return path, make()

    def watch(self) -> Fields:
        """Return a watch that reports puts or deletes of at least its first key."""
        fields = self._span()
        while _is_empty(fields["key"] or b"\0", fields.get("range_end", b"")):
            fields = self._span()
        # At the compacted revision itself, etcd has lost deletes and previous values.
        past = max(self._past_revision().number, self.compacted)
        starts = [Revision(past, offset=1), Revision(self.revision, offset=1)]
        if past > self.compacted:
            starts.append(Revision(past))
        start = self._random.choice(starts)
        filters = [self._member(Filter)] * self._random.randint(0, 2)
        return fields | self._some(
            0.5,
            start_revision=start,
            filters=filters,
            progress_notify=True,
            prev_kv=True,
            fragment=True,
            watch_id=0,
        )

    def compaction(self) -> Fields:
        """Return a compaction, which succeeds unless the last one has gone as far."""
        revision = self._past_revision()
        self.compacted = max(self.compacted, revision.number)
        return {"revision": revision} | self._some(0.5, physical=True)

    def compacted_watch(self) -> Fields:
        """Return a watch that starts before the latest compaction, if that is not 1."""
        start = Revision(max(self.compacted - self._random.randint(1, 3), 1))
        return self.watch() | {"start_revision": start}

    # Choices.

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _some(self, probability: float, **fields: object) -> Fields:
        """Return the fields, including each with the given probability."""
        return {name: fields[name] for name in fields if self._chance(probability)}

    def _member(self, enumeration: type[Enum]) -> Enum:
        return self._random.choice([*enumeration])

    def _new_key(self) -> bytes:
        return bytes(self._random.choices(_BYTES, k=self._random.randint(1, 3)))

    def _key(self) -> bytes:
        if self._chance(0.005):
            return b""
        return self._new_key() if self._chance(0.1) else self._random.choice(self._keys)

    def _span(self) -> Fields:
        key, other = self._key(), self._key()
        prefix = key[: self._random.randint(1, 2)]
        key, end = self._random.choice(
            (
                (key, b""),
                (key, key),
                (key, key + b"\0"),
                (key, key + b"\xff"),
                (key, other),
                sorted((key, other)),
                (prefix, _end_of_prefix(prefix)),
                (key, _end_of_prefix(prefix)),
                (key, NO_END),
                (b"\0", NO_END),
            )
        )
        return {"key": key, "range_end": end} if end else {"key": key}

    def _past_revision(self) -> Revision:
        if self._chance(0.1):
            return Revision(max(self.compacted - self._random.randint(0, 1), 1))
        age = int(self._random.expovariate(1 / 15))
        return Revision(max(self.revision - age, 1))

    def _any_revision(self) -> Revision | int:
        if self._chance(0.2):
            return self._random.choice((0, -1, FUTURE))
        return self._past_revision()

    def _lease_id(self) -> int:
        return self._random.choice(_LEASES) if self._chance(0.9) else 0

    # Requests.

    def _put(self) -> Fields:
        fields = {"key": self._key()} | self._some(0.4, prev_kv=True)
        fields |= self._some(0.06, ignore_value=True, ignore_lease=True)
        if "ignore_value" not in fields or self._chance(0.1):
            fields["value"] = self._random.choice(_VALUES)
        if self._chance(0.05 if "ignore_lease" in fields else 0.25):
            fields["lease"] = self._lease_id()
        return fields

    def _range(self) -> Fields:
        past = self._past_revision()
        current = Revision(self.revision)
        # In a transaction, etcd counts a negative revision as compacted.
        latest = 0 if self.compacted else -1
        return {
            **self._span(),
            **self._some(
                0.4,
                limit=self._random.choice((1, 1, 2, 3, 5, 20, -1, 2**63 - 1, -(2**63))),
                sort_order=self._member(SortOrder),
                sort_target=self._member(SortTarget),
            ),
            **self._some(
                0.1,
                revision=self._random.choice((current, past, past, latest, FUTURE)),
                serializable=True,
                keys_only=True,
                count_only=True,
                min_mod_revision=self._any_revision(),
                max_mod_revision=self._any_revision(),
                min_create_revision=self._any_revision(),
                max_create_revision=self._any_revision(),
            ),
        }

    def _delete(self) -> Fields:
        span = self._span() if self._chance(0.4) else {"key": self._key()}
        return span | self._some(0.5, prev_kv=True)

    def _compare(self) -> Fields:
        operands = {
            "version": self._random.randint(-1, 3),
            "create_revision": self._any_revision(),
            "mod_revision": self._any_revision(),
            "value": self._random.choice(_VALUES),
            "lease": self._lease_id(),
        }
        fields = self._span() if self._chance(0.5) else {"key": self._key()}
        if self.recent and self._chance(0.5):
            found = self._random.choice(self.recent)
            fields = {"key": b64decode(found["key"])}
            operands = {
                "version": int(found["version"]),
                "create_revision": Revision(int(found["create_revision"])),
                "mod_revision": Revision(int(found["mod_revision"])),
                "value": b64decode(found.get("value", "")),
                "lease": int(found.get("lease", 0)),
            }
        target = self._member(Target)
        # Now and then, the operand belongs to another target.
        name = [*operands][
            (self._member(Target) if self._chance(0.1) else target).value
        ]
        return fields | self._some(
            0.9, target=target, result=self._member(Result), **{name: operands[name]}
        )

    def _operation(self, depth: int) -> Fields:
        if depth < _MAX_DEPTH and self._chance(0.2):
            return {"request_txn": self._txn(depth + 1)}
        name, make = self._random.choice(
            (
                *[("request_put", self._put), ("request_range", self._range)] * 2,
                ("request_delete_range", self._delete),
            )
        )
        return {name: make()}

    def _txn(self, depth: int) -> Fields:
        def operations() -> list[Fields]:
            return [self._operation(depth) for _ in range(self._random.randint(0, 4))]

        compare = [self._compare() for _ in range(self._random.choice((0, 1, 1, 1, 2)))]
        return self._some(
            0.9, compare=compare, success=operations(), failure=operations()
        )

    def _supported_txn(self) -> Fields:
        while True:
            txn = self._txn(1)
            conflicts = set(_conflicts(txn))
            if conflicts != {Conflict.OVERLOOKED}:
                return txn

    def _refused_compaction(self) -> Fields:
        # One that succeeds could cancel a watch that etcd is still replaying.
        future = (FUTURE, Revision(self.revision, offset=1))
        past = (Revision(self.compacted), Revision(1), 0, -1) if self.compacted else ()
        return {"revision": self._random.choice((*future, *past))}

    def _grant(self) -> Fields:
        # With id 0, each server would choose a different id.
        ttl = self._random.choice(_TTLS) if self._chance(0.95) else 10**10
        return {"ID": self._random.choice(_LEASES), "TTL": ttl}

    def _lease(self) -> Fields:
        return {"ID": self._lease_id()}

    def _time_to_live(self) -> Fields:
        return self._lease() | self._some(0.7, keys=True)


def _end_of_prefix(prefix: bytes) -> bytes:
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else NO_END


def _is_empty(key: bytes, end: bytes) -> bool:
    return end not in (b"", NO_END) and end <= key


# Two writes of one key in a transaction.


class Conflict(Enum):
    CERTAIN = "both servers refuse the transaction"
    OVERLOOKED = "only hraftd refuses it"


def _branches(txn: Fields) -> tuple[list[Fields], list[Fields]]:
    return txn.get("success", []), txn.get("failure", [])


def _requests(operation: Fields, name: str) -> Iterator[Fields]:
    """Yield the requests of one kind in an operation, however deep they are."""
    if name in operation:
        yield operation[name]
    for branch in _branches(operation.get("request_txn", {})):
        for nested in branch:
            yield from _requests(nested, name)


def _conflicts(txn: Fields) -> Iterator[Conflict]:
    for branch in _branches(txn):
        for operation in branch:
            yield from _conflicts(operation.get("request_txn", {}))
        for (place, one), (other_place, other) in permutations(enumerate(branch), 2):
            are_nested = "request_txn" in one and "request_txn" in other
            is_overlooked = are_nested and place < other_place
            for put in _requests(one, "request_put"):
                yield from _conflicts_with(put["key"], other, is_overlooked)


def _conflicts_with(
    key: bytes, operation: Fields, overlooks_deletes: bool
) -> Iterator[Conflict]:
    """Yield the conflicts between a put and another operation of the same branch."""
    if any(put["key"] == key for put in _requests(operation, "request_put")):
        yield Conflict.CERTAIN
    for delete in _requests(operation, "request_delete_range"):
        first = delete["key"]
        end = delete.get("range_end", first + b"\0")
        if first <= key < end:
            yield Conflict.OVERLOOKED if overlooks_deletes else Conflict.CERTAIN
        elif end == NO_END and key >= first:
            yield Conflict.OVERLOOKED


# Spelling.


def spell(value: Any, random: Random) -> Any:
    """Return a request as JSON in one of its spellings, apart from its revisions."""
    match value:
        case dict():
            fields = {**_nulls(value, random), **value}
            if random.random() < 0.03:
                fields["unknown_field"] = random.choice((1, "a", None, [], {"key": 1}))
            return {
                _camel_case(name) if random.random() < 0.2 else name: spell(
                    each, random
                )
                for name, each in fields.items()
            }
        case list():
            return [spell(each, random) for each in value]
        case bytes():
            with_line_breaks = random.random() < 0.02
            return (encodebytes if with_line_breaks else b64encode)(value).decode()
        case Enum():
            return random.choice((value.name, value.value))
        case int() if not isinstance(value, bool):
            return random.choice((value, str(value)))
        case _:
            return value


def _nulls(fields: Fields, random: Random) -> Fields:
    """Occasionally return optional fields of this request, set to ``null``."""
    related = {
        "sort_order": ("limit", "sort_target", "keys_only", "range_end", "revision"),
        "prev_kv": ("key",),
        "ignore_value": ("value", "lease", "prev_kv"),
        "target": ("result", "range_end"),
        "success": ("compare", "failure"),
        "filters": ("start_revision", "prev_kv"),
    }
    names = [name for known in fields for name in related.get(known, ())]
    return {name: None for name in names if random.random() < 0.2}


def _camel_case(name: str) -> str:
    first, *others = name.split("_")
    return first + "".join(word.capitalize() for word in others)
