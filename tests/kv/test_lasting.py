"""The store records the changes under kept prefixes, and knows which it has lost."""

import gc
import itertools
import tracemalloc
from contextlib import nullcontext
from random import Random
from unittest.mock import Mock, patch

import pytest
from attrs import evolve
from msgspec.structs import replace

from hraftd.common.encoding.entries import CodecError
from hraftd.common.steps import run_to_completion
from hraftd.common.tuning import DEFAULT_TUNING, SharedTuning
from hraftd.node.gateway.backups.redaction import Redaction
from hraftd.node.kv.batches import batched
from hraftd.node.kv.codec import command_version, encode_command, weight_of
from hraftd.node.kv.codec.authors import Author, Authors, with_authors
from hraftd.node.kv.commands import (
    HISTORY_VERSION,
    BackupChunk,
    Batch,
    Delete,
    DeletePrefix,
    EraseHistory,
    Expire,
    Idempotent,
    KeepHistory,
    MarkedTransaction,
    Set,
    SetKeepingTTL,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.conditions import Exists
from hraftd.node.kv.history import History
from hraftd.node.kv.lasting import table
from hraftd.node.kv.lasting.reading import (
    page_of_changes,
    page_of_values,
    write_id,
    writes_at,
)
from hraftd.node.kv.lasting.recording import Recording
from hraftd.node.kv.lasting.table import Change, LastingHistory, may_concern
from hraftd.node.kv.records import INDEX_BYTES, OrderedRecords, extra_bytes_of
from hraftd.node.kv.scopes import Scope
from hraftd.node.kv.snapshot import ITEM_HEADER_BYTES
from hraftd.node.kv.state import StoreState
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.web.undo_plans import undoable_write
from hraftd.server.requests.refusals import Refusal
from hraftd.simulator.whole.checks.lasting import differences, permanent_values
from hraftd.simulator.whole.checks.states import State
from hraftd.simulator.whole.checks.timeline import Cause, Step, Timeline
from tests.kv.stores import restored

LIMITS = SharedTuning()
TIME = 1_800_000_000


class Log:
    """Applies signed commands to a store, in steps if the store asks for that."""

    def __init__(self, *prefixes, shared=LIMITS, **tuning):
        self.store = KeyValueStore(evolve(DEFAULT_TUNING, shared=shared, **tuning))
        self.index = 0
        for prefix in prefixes:
            self.apply(KeepHistory(prefix, True, TIME))

    def apply(self, command, *authors):
        self.index += 1
        signature = Authors(TIME + self.index, authors or (Author("ann"),))
        encoded = with_authors(signature, encode_command(command))
        if steps := self.store.apply_in_steps(self.index, encoded):
            return run_to_completion(steps)
        return self.store.apply(self.index, encoded)

    def set(self, key, value="v"):
        self.apply(Set(((key, value),)))
        return self.index

    def changes(self):
        return self.store.lasting.changes()

    def complete_after(self, prefix):
        end = self.store.lasting.complete_after(Scope(prefix))
        return end and end.at

    def values_at(self, prefix, index):
        values, after = {}, ""
        while after is not None:
            page, after = page_of_values(self.store, prefix, index, after)
            values |= page
        return values

    def undo(self, name):
        return undoable_write(self.store, str(name), int(float(name)), None)


def pairs(prefix, count, value="v"):
    return tuple((f"{prefix}{number}", value) for number in range(count))


KEYS = "a/1", "a/2", "a/b/1", "a/b/2", "a/ж", "c/1", "d/1"
PREFIXES = "a/", "a/b/", "c/"


def random_command(rng, now):
    def operation(key):
        value, ttl = str(rng.random())[: rng.choice((3, 20))], rng.choice((None, 30))
        return rng.choice(
            [Set(((key, value),))] * 4
            + [Set(((key, value),), ttl), Delete(key)]
            + [Expire(key, ttl), SetKeepingTTL(key, value)]
        )

    keys = rng.sample(KEYS, rng.choice((1, 1, 2, 5)))
    conditions = (Exists(rng.choice(KEYS)),) if rng.random() < 0.3 else ()
    operations = tuple(map(operation, keys))
    draw = rng.random()
    if draw < 0.04:
        return KeepHistory(rng.choice(PREFIXES), rng.random() < 0.75, TIME)
    if draw < 0.06:
        scope = rng.choice([Scope(keys[0], False), Scope(rng.choice(PREFIXES))])
        return EraseHistory((scope,), TIME)
    write = rng.choice(
        [Transaction(conditions, operations, operations[:1])] * 6
        + [Set(tuple((key, str(rng.random())) for key in keys + keys[:1]))] * 3
        + [MarkedTransaction((), operations), DeletePrefix(keys[0][:2]), None]
    )
    if write is not None and rng.random() < 0.2:
        write = Idempotent(str(rng.randrange(60)), write)
    return Timestamped(now, write)


@pytest.mark.parametrize("seed", range(12))
def test_random_commands_agree_with_the_model(seed):
    rng = Random(seed)
    small = SharedTuning(
        lasting_bytes=12_000, lasting_changes=3, lasting_write_keys=4, lasting_gaps=2
    )
    roomy = SharedTuning(lasting_changes=1000)
    shared = small if seed % 2 else roomy
    log = Log("a/", shared=shared)
    # This replica applies commands in steps, and keeps restarting from its snapshots.
    other = Log("a/", shared=shared, many_keys=2, step_keys=1, chunk_keys=2)
    timeline = Timeline(0)
    undone = 0
    for now in range(120):
        command = random_command(rng, now)
        assert log.apply(command) == other.apply(command)
        state = State.of(log.store)
        timeline.add(log.index, Step(log.index, now, Cause.WRITE, state))
        assert State.of(other.store).lasting == state.lasting
        if now % 7 == 0:
            other.store = restored(other.store.snapshot(), other.store.tuning)
        assert log.store.lasting.size <= shared.lasting_bytes
        if now % 4:
            continue
        for prefix in PREFIXES:
            listed = {
                (
                    it.index,
                    it.key,
                    *(text and text.decode() for text in (it.old, it.new)),
                )
                for it in log.changes()
                if it.key.startswith(prefix)
            }
            true = {it[:4] for it in differences(timeline, prefix)}
            assert listed <= true
            if (end := log.complete_after(prefix)) is not None:
                assert listed >= {it for it in true if it[0] > end}
                index = rng.randint(end, log.index)
                expected = permanent_values(timeline.at(index).state, prefix)
                assert log.values_at(prefix, index) == expected
        undone += check_undo(log, timeline, log.index - rng.randrange(3))
    assert undone


def check_undo(log, timeline, index):
    """Check that a write is undoable only if that restores exactly what it changed."""
    try:
        changes = log.undo(index)
    except Refusal:
        return False

    def held(state, key):
        return state.keys.get(key), key in state.deadlines or key in state.marks

    before, after = timeline.at(index - 1).state, timeline.at(index).state
    changed = {key for key in KEYS if held(before, key) != held(after, key)}
    assert {it.key for it in changes} == changed
    for change in changes:
        found, is_temporary = held(before, change.key)
        assert not is_temporary
        assert change.old == (found and found.value.encode())
        assert held(timeline.latest.state, change.key) == held(after, change.key)
    return True


def test_other_keys_leave_no_trace():
    log = Log("a/")
    log.set("b/secret", "a/")
    log.apply(DeletePrefix("b/"))
    assert (log.changes(), log.complete_after("a/")) == ([], 1)
    assert log.complete_after("b/") is None
    assert b"secret" not in b"".join(log.store.snapshot())


def test_key_keeps_its_last_changes_without_affecting_its_neighbours():
    log = Log("a/")
    indexes = [log.set("a/busy") for _ in range(LIMITS.lasting_changes)]
    assert log.complete_after("a/") == 1
    indexes.append(log.set("a/busy"))
    assert [it.index for it in log.changes()] == indexes[1:]
    assert (log.complete_after("a/"), log.complete_after("a/quiet")) == (indexes[0], 1)


def test_full_table_drops_the_oldest_changes_and_stays_outside_the_quota():
    log, plain = Log("a/", "b/"), Log()
    first = log.set("a/first")
    plain.set("a/first")
    for number in range(40):
        for each in (log, plain):
            each.set(f"b/{number}", "x" * (1 << 19))
    assert log.changes()[-1].key == "b/39"
    assert log.complete_after("a/") == first
    assert log.complete_after("b/") == log.changes()[0].index - 1
    assert log.store.data_bytes == plain.store.data_bytes
    assert log.store.least_snapshot_size() > LIMITS.lasting_bytes * 2 - (1 << 21)


@pytest.mark.parametrize("key", ["a/{}", "a/{}" + "\U0001f680" * 100])
def test_size_covers_the_memory(key):
    log = Log("a/")
    for number in range(20):
        log.apply(Set(pairs(key.format(number), 100)))
        log.apply(DeletePrefix("a/"))
    chunks = [*log.store.snapshot()]
    gc.collect()
    tracemalloc.start()
    try:
        lasting = restored(chunks).lasting
        gc.collect()
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert lasting.size / 2 < used < lasting.size


@pytest.mark.parametrize("is_merged", [False, True])
def test_writes_that_share_an_entry_keep_their_authors(is_merged):
    log = Log("a/")
    writes = Set(pairs("b/", 2)), Set(pairs("a/x", 2)), Set(pairs("a/y", 1))
    authors = Author("ann", None, 2), Author("bob", None, 2), Author(None, "::1", 1)
    merged = Set(tuple(pair for write in writes for pair in write.pairs))
    batch = Batch(tuple(batched(write, None) for write in writes), 100)
    log.apply(merged if is_merged else batch, *authors)
    assert [(write_id(it), it.key, it.user or it.address) for it in log.changes()] == [
        ("2.2", "a/x0", "bob"),
        ("2.2", "a/x1", "bob"),
        ("2.3", "a/y0", "::1"),
    ]
    assert [it.key for it in log.undo("2.2")] == ["a/x0", "a/x1"]
    for name in ("2", "2.1"):
        with pytest.raises(Refusal, match=r"has 2\.2 \('a/x0'\), 2\.3"):
            log.undo(name)


@pytest.mark.parametrize("extra", [0, 1])
def test_write_beyond_the_limit_leaves_a_gap_only_where_it_wrote(extra):
    log = Log("a/")
    count = LIMITS.lasting_write_keys + extra
    for command in (Set(pairs("a/bulk/", count)), DeletePrefix("a/bulk/")):
        log.apply(command)
        assert bool(writes_at(log.store, log.index)) == (not extra)
        assert log.complete_after("a/") == (log.index if extra else 1)
        assert log.complete_after("a/other/") == 1


def test_kept_key_in_a_long_write_is_recorded_but_cannot_undo_it():
    log = Log("a/kept/")
    others = pairs("a/bulk/", 2 * LIMITS.lasting_write_keys)
    for command in (Set((*others, ("a/kept/x", "v"))), DeletePrefix("a/")):
        log.apply(command)
        assert (log.changes()[-1].index, log.complete_after("a/kept/")) == (
            log.index,
            1,
        )
        with pytest.raises(Refusal, match="outside the kept prefixes"):
            log.undo(log.index)


def test_pages_end_between_indexes():
    log = Log("a/")
    for number in range(3):
        log.apply(Set(pairs(f"a/{number}/", 600)))
    page, more = page_of_changes(log.store, [Scope("a/")], 0, 0)
    assert (len(page), more) == (1200, True)
    page, more = page_of_changes(log.store, [Scope("a/")], page[-1].index, 0)
    assert (len(page), more) == (600, False)
    assert len(log.values_at("a/", log.index - 1)) == 1200


@pytest.mark.parametrize(
    ("limit", "size"),
    [({"lasting_page_items": 3}, 3), ({"listing_bytes": 200}, 2), ({}, 5)],
)
def test_page_of_values_ends_at_its_limit_on_keys_or_on_bytes(limit, size):
    log = Log("a/", **limit)
    log.apply(Set(pairs("a/", 5, "v" * 100)))
    page, _ = page_of_values(log.store, "a/", log.index, "")
    assert len(page) == size
    assert log.values_at("a/", log.index) == dict(pairs("a/", 5, "v" * 100))


def test_dropping_a_prefix_keeps_what_another_still_covers():
    log = Log("a/")
    log.apply(Set((("a/x", "1"), ("a/b/y", "2"))))
    log.apply(KeepHistory("a/b/", True, TIME))
    log.apply(KeepHistory("a/", False, TIME))
    assert [it.key for it in log.changes()] == ["a/b/y"]
    assert (log.complete_after("a/"), log.complete_after("a/b/")) == (None, 1)
    with pytest.raises(Refusal, match="incomplete"):
        log.undo(2)


def test_number_of_prefixes_is_limited():
    log = Log(*(f"{number}/" for number in range(LIMITS.lasting_prefixes)))
    assert log.apply(KeepHistory("0/", True, TIME)) is True
    assert log.apply(KeepHistory("new/", True, TIME)) is False


def test_erasures_are_remembered_however_many_follow():
    log = Log("a/")
    for number in range(2 * LIMITS.lasting_gaps):
        log.apply(EraseHistory((Scope(f"a/{number}", False),), TIME))
    lasting = restored(log.store.snapshot()).lasting
    assert lasting.erased_after(Scope("a/0", False), 1)
    assert not lasting.erased_after(Scope("b/"), 1)


def test_backup_has_no_old_value():
    log = Log("a/")
    log.set("a/token", "hunter2")
    for command in (Set((("a/token", "new"),)), Delete("a/token")):
        log.apply(command)
        chunks = [*log.store.snapshot()]
        redaction = Redaction(None)
        backup = [redaction.redact(it, is_first=it is chunks[0]) for it in chunks]
        assert b"hunter2" in b"".join(chunks)
        assert b"hunter2" not in b"".join(backup)
        assert restored(filter(None, backup)).lasting.prefixes == ()


def test_signature_needs_the_new_version_and_adds_no_weight():
    command = encode_command(Set(pairs("a/", 500)))
    signed = with_authors(Authors(TIME, (Author("ann"),)), command)
    assert command_version(signed) == HISTORY_VERSION
    assert weight_of(signed) == weight_of(command) > 1


def test_damaged_snapshot_is_refused():
    log = Log("a/")
    log.set("a/x")
    *chunks, last = log.store.snapshot()
    with pytest.raises(CodecError, match="history is malformed"):
        restored([*chunks, last[:-1] + b"\xc1"])


#: A change whose texts are empty.
BLANK = Change(1, 0, 0, None, None, 1, "", None, None, False)


@pytest.mark.parametrize(
    ("fields", "text_bytes", "more"),
    [
        ({"key": "key", "old": b"old!", "new": b"fresh"}, 12, 0),
        ({"user": "жук"}, 0, 6),
        ({"address": "::1"}, 0, 3),
        ({"key": "ж" * 100}, 100, extra_bytes_of(["ж" * 100])),
    ],
)
def test_every_text_counts_towards_the_size_of_a_change(fields, text_bytes, more):
    change = replace(BLANK, **fields)
    assert change.text_bytes == text_bytes
    assert change.size == BLANK.size + text_bytes + more


#: The size of the change that ``Log.set`` makes to a new key such as ``a/0``.
ONE = replace(BLANK, user="ann", key="a/0", new=b"v").size


def test_table_fills_up_exactly_and_then_drops_its_oldest_change():
    log = Log("a/", "b/", shared=SharedTuning(lasting_bytes=3 * ONE))
    indexes = [log.set(key) for key in ("a/0", "b/0", "b/1")]
    assert (len(log.changes()), log.complete_after("a/")) == (3, 1)
    log.set("b/2")
    lasting = log.store.lasting
    assert [*lasting.keys("", "")] == ["b/0", "b/1", "b/2"]
    assert (lasting.size, lasting.text_bytes) == (3 * ONE, 3 * len("b/0v"))
    assert (log.complete_after("a/"), log.complete_after("b/")) == (indexes[0], 2)


@pytest.mark.parametrize(("value", "fits"), [("v", True), ("vv", False)])
def test_one_entry_may_fill_half_of_the_table(value, fits):
    log = Log("a/", shared=SharedTuning(lasting_bytes=4 * ONE))
    log.apply(Set((("a/0", "v"), ("a/1", value))))
    assert len(log.changes()) == (2 if fits else 0)
    assert log.complete_after("a/") == (1 if fits else log.index)


@pytest.mark.parametrize("outside", [0, 1, 5])
@pytest.mark.parametrize("inside", [2, 3, 4])
def test_only_kept_keys_count_towards_the_limit_of_a_write(inside, outside):
    most = 3
    log = Log("a/x/", "a/y/", shared=SharedTuning(lasting_write_keys=most))
    keys = (*pairs("a/b/", outside), *pairs("a/x/", inside - 1), ("a/y/0", "v"))
    for command in (Set(keys), DeletePrefix("a/")):
        log.apply(command)
        changes = [it for it in log.changes() if it.index == log.index]
        total = 0 if outside else inside
        assert [it.total for it in changes] == (
            [total] * inside if inside <= most else []
        )
        assert log.complete_after("a/y/") == (2 if inside <= most else log.index)


def test_gap_of_a_long_prefix_delete_covers_the_keys_that_were_not_read():
    log = Log("a/", shared=SharedTuning(lasting_write_keys=2))
    for key in ("a/x/1", "a/x/2", "a/x/3", "a/y"):
        log.set(key)
    log.apply(DeletePrefix("a/"))
    assert log.complete_after("a/y") == log.index


def test_write_that_replaces_a_temporary_value_cannot_be_undone():
    log = Log("a/")
    log.apply(Set((("a/x", "brief"),), 30))
    with pytest.raises(Refusal):
        log.undo(log.set("a/x"))


def test_ephemeral_key_without_a_ttl_is_not_a_permanent_value():
    log = Log("a/")
    log.set("a/data")
    log.apply(MarkedTransaction((), (Set((("a/data", "x"), ("a/lock", "x"))),)))
    assert [(it.key, it.is_temporary) for it in log.changes()] == [
        ("a/data", False),
        ("a/data", True),
    ]
    assert log.values_at("a/", log.index) == {}


def test_deletion_is_not_a_temporary_value():
    log = Log("a/")
    log.set("a/x")
    log.apply(Delete("a/x"))
    assert (log.changes()[-1].new, log.changes()[-1].is_temporary) == (None, False)


def test_write_is_not_undoable_if_a_gap_has_its_index():
    """The write that was too long to record may have followed it."""
    log = Log("a/", shared=SharedTuning(lasting_write_keys=2))
    writes = Set(pairs("a/", 1)), Set(pairs("a/", 3))
    batch = Batch(tuple(batched(write, None) for write in writes), 100)
    log.apply(batch, Author("ann"), Author("bob"))
    with pytest.raises(Refusal, match="incomplete"):
        log.undo(f"{log.index}.1")


def erase(key):
    return EraseHistory((Scope(key, is_prefix=False),), TIME)


@pytest.mark.parametrize(
    ("later", "reason"),
    [
        ([], None),
        ([erase("a/other")], None),
        ([erase("a/gone")], "incomplete"),
        (
            [
                KeepHistory(key, key != "a/", TIME)
                for key in ("a/b", "a/g", "a/s", "a/")
            ],
            None,
        ),
        ([Set((("a/set", "v"),))], "'a/set' has changed"),
        ([Set((("a/gone", "v"),)), Delete("a/gone")], "'a/gone' has changed"),
        # The history records none of these writes.
        ([Set((("a/gone", "v"),), 30)], "'a/gone' has changed"),
        ([Set((("a/brief", "v"),), 30)], "'a/brief' has changed"),
        ([Delete("a/brief")], "'a/brief' has changed"),
        ([Set(pairs("a/go", 4))], "incomplete"),
        ([Set(pairs("a/other/", 4))], None),
    ],
)
def test_write_is_undoable_while_its_keys_are_known_to_be_unchanged(later, reason):
    log = Log("a/", shared=SharedTuning(lasting_write_keys=3))
    log.apply(Set((("a/brief", "old"), ("a/gone", "old"))))
    then = Set((("a/set", "v"),)), Set((("a/brief", "v"),), 30), Delete("a/gone")
    log.apply(Transaction((), then))
    index = log.index
    for command in later:
        log.apply(command)
    with pytest.raises(Refusal, match=reason) if reason else nullcontext():
        assert len(log.undo(index)) == len(then)


@pytest.mark.parametrize(
    ("scopes", "after", "since", "expected"),
    [
        ([Scope("a/x")], 0, 0, ["a/x", "a/x/1", "a/xy"]),
        ([Scope("a/x", False)], 0, 0, ["a/x"]),
        ([Scope("a/x", False), Scope("a/x/")], 0, 0, ["a/x", "a/x/1"]),
        ([Scope("a/")], 3, 0, ["a/xy", "a/z"]),
        ([Scope("a/")], 0, TIME + 3, ["a/x/1", "a/xy", "a/z"]),
        # The time of the last change is unknown.
        ([Scope("a/")], 0, TIME + 99, ["a/z"]),
    ],
)
@pytest.mark.parametrize("items", [1, 10])
def test_pages_have_the_selected_changes(scopes, after, since, expected, items):
    log = Log("a/", lasting_page_items=items)
    for key in ("a/x", "a/x/1", "a/xy"):
        log.set(key)
    log.store.apply(log.index + 1, encode_command(Set((("a/z", "v"),))))
    pages, more = [], True
    while more:
        page, more = page_of_changes(log.store, scopes, after, since)
        pages.append(tuple(it.key for it in page))
        after = page[-1].index
    assert pages == [*itertools.batched(expected, items, strict=False)]


@pytest.mark.parametrize(("room", "size"), [(8, 2), (9, 3)])
def test_page_of_changes_ends_once_it_has_used_its_bytes(room, size):
    log = Log("a/", listing_bytes=room)
    for number in range(4):
        log.set(f"a/{number}")
    page, more = page_of_changes(log.store, [Scope("a/")], 0, 0)
    assert (len(page), more) == (size, True)


def test_only_later_erasures_of_the_same_keys_hide_old_values():
    log = Log("a/", shared=SharedTuning(lasting_write_keys=1))
    log.apply(erase("a/x"))
    erased = log.index
    log.apply(Set(pairs("a/", 2)))
    lasting = log.store.lasting
    assert (
        lasting.last_erasure == lasting.erased_after(Scope("a/"), erased - 1) == erased
    )
    assert not lasting.erased_after(Scope("a/"), erased)
    assert not lasting.erased_after(Scope("a/y"), erased - 1)


@pytest.mark.parametrize("erased_first", [False, True])
def test_oldest_gaps_merge_beyond_the_limit_and_keep_an_erasure(erased_first):
    log = Log("a/", shared=SharedTuning(lasting_write_keys=1, lasting_gaps=2))
    gaps = [Set(pairs("a/x/", 2)), erase("a/y")]
    for command in reversed(gaps) if erased_first else gaps:
        log.apply(command)
    merged = log.index
    assert log.complete_after("a/other") == 1
    log.apply(erase("b/x"))
    assert log.complete_after("a/other") == merged
    assert log.store.lasting.erased_after(Scope("a/y"), 1) == merged


@pytest.mark.parametrize("many_keys", [1, 100])
@pytest.mark.parametrize(
    "last", [erase("a/secret"), KeepHistory("a/", False, TIME), Set(pairs("b/", 2))]
)
def test_key_is_forgotten_with_its_last_change(last, many_keys):
    """An erased key keeps only its gap."""
    limits = SharedTuning(lasting_changes=2, lasting_bytes=5 * ONE)
    log = Log("a/", "b/", shared=limits, many_keys=many_keys)
    for key in ("a/secret", "b/busy"):
        log.set(key)
        log.set(key)
        log.apply(Delete(key))
    incomplete = log.complete_after("b/busy")
    log.apply(last)
    names = b"".join(data for _, data in log.store.lasting.items()).count(b"a/secret")
    assert names == isinstance(last, EraseHistory)
    assert log.complete_after("b/busy") == incomplete


def test_keeping_a_prefix_again_changes_nothing():
    log = Log("a/b/", "a/")
    before = [*log.store.lasting.items()]
    log.apply(KeepHistory("a/", True, TIME))
    log.apply(KeepHistory("c/", False, TIME))
    assert [*log.store.lasting.items()] == before
    assert (log.complete_after("a/"), log.complete_after("a/b/")) == (2, 1)


def test_erasure_survives_a_snapshot_without_any_kept_prefix():
    log = Log()
    assert not [*log.store.lasting.items()]
    log.apply(erase("k"))
    assert restored(log.store.snapshot()).lasting.last_erasure == log.index


def test_history_in_a_later_format_is_refused():
    with pytest.raises(CodecError, match="unknown format"):
        Log().store.lasting.load(b"2", b"")


def test_eviction_does_not_make_the_history_before_a_restore_complete():
    log = Log("a/", shared=SharedTuning(lasting_bytes=2 * ONE))
    log.set("a/0")
    interrupted = log.set("a/1")
    log.store.lasting.interrupt(interrupted)
    log.set("a/2")
    assert log.complete_after("a/") == interrupted


def test_long_erasure_takes_steps_and_shows_nothing_until_the_last():
    log = Log("a/", many_keys=2, step_keys=2)
    log.apply(Set(pairs("a/", 10)))
    erasure = encode_command(EraseHistory((Scope("a/"),), TIME))
    seen = [
        len(log.changes()) for _ in log.store.apply_in_steps(log.index + 1, erasure)
    ]
    assert (seen[:5], log.changes()) == ([10] * 5, [])


@pytest.mark.parametrize(
    "command",
    [erase("a/0"), KeepHistory("a/", True, TIME), KeepHistory("a", False, TIME)],
)
def test_command_that_drops_few_changes_or_none_does_not_copy_the_table(command):
    log = Log("a/", many_keys=1)
    log.apply(Set(pairs("a/", 10)))
    assert not [*log.store.lasting.after(log.index + 1, command)]


@pytest.mark.parametrize(
    ("command", "prefixes", "expected"),
    [
        (Delete("k"), [""], True),
        (Delete("k"), ["x"], False),
        (DeletePrefix("k"), [], False),
        # Searching for that many prefixes would take too long.
        (Delete("k"), ["x", "y"], True),
    ],
)
def test_command_is_examined_unless_a_quick_search_rules_it_out(
    monkeypatch, command, prefixes, expected
):
    encoded = encode_command(command)
    monkeypatch.setattr(table, "_SEARCHED_BYTES", len(encoded))
    assert may_concern(encoded, prefixes) == expected


def spy(kind, name):
    """Return a context manager that counts the calls of a method."""
    return patch.object(kind, name, autospec=True, side_effect=getattr(kind, name))


def test_usual_write_is_checked_for_gaps_once_however_many_keys_it_has():
    log = Log("a/")
    log.apply(Set(pairs("a/", 10)))
    with spy(LastingHistory, "complete_after") as checks:
        log.undo(log.index)
    assert checks.call_count == 1


@pytest.mark.parametrize(
    ("prefix", "count", "walks", "pauses"),
    [("b/", 8, 0, 0), ("a/", 4, 1, 4 // 2), ("a/", 8, 1, 8 // 4 + 8 // 2)],
)
def test_prefix_delete_walks_only_kept_keys_once_and_in_steps(
    prefix, count, walks, pauses
):
    limits = SharedTuning(lasting_write_keys=8)
    tuning = evolve(DEFAULT_TUNING, shared=limits, many_keys=4, step_keys=2)
    state = StoreState(History(), tuning)
    run_to_completion(state.lasting.after(1, KeepHistory("a/", True, TIME)))
    state.write(2, Set(pairs(prefix, count)))
    steps = Recording(state, 3, None).prepare(encode_command(DeletePrefix(prefix)))
    with spy(OrderedRecords, "keys") as keys:
        assert len([*steps]) == pauses
    assert keys.call_count == walks


def apply_unsigned(store, index, command):
    """Apply a command as a server does, and return its number of pauses."""
    if (steps := store.apply_in_steps(index, command)) is None:
        store.apply(index, command)
    return len([*(steps or ())])


@pytest.mark.parametrize("count", [1, 10])
def test_signature_raises_the_version_although_nothing_is_recorded(count):
    log = Log(many_keys=5)
    log.apply(Set(pairs("b/", count)))
    assert log.store.version == HISTORY_VERSION


def test_long_write_is_recorded_even_without_a_signature():
    log = Log("a/", many_keys=5)
    apply_unsigned(log.store, 2, encode_command(Set(pairs("a/", 10))))
    assert len(log.changes()) == 10


@pytest.mark.parametrize(
    "command", [KeepHistory("a/", False, TIME), EraseHistory((Scope("a/"),), TIME)]
)
def test_history_command_takes_steps_and_does_what_any_entry_does(command):
    limits = SharedTuning(stale_upload_entries=5)
    log = Log("a/", shared=limits, many_keys=2, step_keys=2)
    log.apply(Set(pairs("a/", 10)))
    log.apply(BackupChunk("name", 0, next(KeyValueStore().snapshot())))
    store, fresh = log.store, KeyValueStore()
    store.on_erasure = Mock()
    assert store.upload_cancellation is not None
    assert apply_unsigned(store, 100, encode_command(command)) >= 10 // 2
    assert store.upload_cancellation is None
    assert store.on_erasure.called == isinstance(command, EraseHistory)
    apply_unsigned(fresh, 1, encode_command(command))
    assert fresh.version == HISTORY_VERSION


def test_least_snapshot_size_counts_each_key_and_each_change():
    log = Log("a/")
    log.set("a/0")
    text = len("a/0v")
    assert log.store.least_snapshot_size() == ITEM_HEADER_BYTES + INDEX_BYTES + 2 * text


def test_malformed_signature_is_refused():
    signed = with_authors(Authors(TIME, (Author("ann"),)), encode_command(Delete("a/")))
    with pytest.raises(CodecError, match="authors are malformed"):
        Log("a/").store.apply(2, signed.replace(b"ann", b"\xff\xff\xff"))
