"""Helpers shared by the tests of the store."""

from typing import TYPE_CHECKING, get_args

import msgspec
from hypothesis import strategies as st

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.kv.commands import (
    Delete,
    DeletePrefix,
    Idempotent,
    Operation,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.conditions import Absent, ChangedAt, Exists, HasValue, NotChangedAt
from hraftd.node.kv.growth import Forecast, Purpose
from hraftd.node.kv.store import KeyValueStore

if TYPE_CHECKING:
    from collections.abc import Iterable


def restore(store: KeyValueStore, pieces: Iterable[bytes]) -> None:
    """Replace the contents of a store with a snapshot."""
    restoration = store.restore()
    for piece in pieces:
        restoration.add(piece)
    restoration.finish()


def restored(pieces: Iterable[bytes], tuning: Tuning = DEFAULT_TUNING) -> KeyValueStore:
    """Return a store with the state of a snapshot."""
    store = KeyValueStore(tuning)
    restore(store, pieces)
    return store


_KEYS = st.sampled_from([*"abcdefgh", "", "ключ", "😀", "a/b", "a" * 300])
_VALUES = st.text("xж\n", max_size=3)
PAIRS = st.lists(st.tuples(_KEYS, _VALUES), max_size=5).map(tuple)
_TTLS = st.none() | st.integers(1, 20)
SETS = st.builds(Set, PAIRS, _TTLS)
_DELETES = st.builds(Delete, _KEYS)
_INDEXES = st.lists(st.integers(0, 20), max_size=3).map(tuple)
_CONDITIONS = st.one_of(
    *(st.builds(condition, _KEYS) for condition in (Exists, Absent)),
    *(st.builds(condition, _KEYS, _INDEXES) for condition in (ChangedAt, NotChangedAt)),
    st.builds(HasValue, _KEYS, _VALUES),
)


def _instances(kind: type) -> st.SearchStrategy[object]:
    """Generate an operation, with few enough keys and values that they often meet."""
    usual = {"key": _KEYS, "value": _VALUES, "pairs": PAIRS, "ttl": _TTLS}
    fields = {
        field.name: usual[field.name]
        if field.name in usual
        else st.from_type(field.type)
        for field in msgspec.structs.fields(kind)
    }
    return st.builds(kind, **fields)


_OPERATION = st.one_of(*map(_instances, get_args(Operation)))
_OPERATIONS = st.lists(_OPERATION, max_size=4).map(tuple)
_PREFIXES = st.builds(DeletePrefix, _KEYS)
WRITES = st.one_of(
    SETS,
    _DELETES,
    st.builds(
        Transaction,
        st.lists(_CONDITIONS, max_size=2).map(tuple),
        _OPERATIONS,
        _OPERATIONS,
    ),
)
#: So few idempotency keys and writes that retries and reused keys are common.
ONCE = st.builds(
    Idempotent,
    st.sampled_from("abcdefghij"),
    st.sampled_from([Set((("a", "1"),)), Set((("a", "2"),), 9), Delete("a")]) | WRITES,
)
COMMANDS = st.one_of(
    WRITES,
    _PREFIXES,
    st.builds(Idempotent, st.sampled_from("ab"), _PREFIXES),
    ONCE,
    st.builds(Timestamped, st.integers(0, 60), st.none() | WRITES | ONCE),
)


def stores_nothing(command: bytes) -> bool:
    """Return whether an encoded command is accepted however full the disk is."""
    return Forecast(KeyValueStore()).growth_of(1, command).purpose is Purpose.DELETE
