"""Long commands have the same effect when applied in steps, and appear atomically."""

from typing import TYPE_CHECKING

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hraftd.common.encoding.entries import CodecError
from hraftd.common.tuning import Tuning
from hraftd.node.kv.codec import (
    decode_command,
    encode_command,
    encode_in_steps,
    may_have_parts,
    sets,
)
from hraftd.node.kv.commands import (
    BackupChunk,
    Delete,
    Get,
    Idempotent,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.conditions import Exists
from hraftd.node.kv.store import KeyValueStore
from tests.kv.observers import Watcher
from tests.kv.stores import COMMANDS, ONCE, SETS, WRITES

if TYPE_CHECKING:
    from collections.abc import Generator

    from hraftd.node.kv.commands import Command
    from hraftd.node.kv.history import Change

#: A few keys fill a leaf and a step.
AT_ONCE = Tuning(leaf_keys=3)
IN_STEPS = Tuning(
    leaf_keys=3,
    keys_at_once=2,
    step_keys=2,
    many_keys=1,
    decoded_parts=2,
    decoded_bytes=2,
)


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let even a few keys be encoded as lines."""
    monkeypatch.setattr(sets, "_MIN_PAIRS_FOR_LINES", 2)


def steps_of(
    store: KeyValueStore, index: int, command: Command
) -> Generator[None, None, object]:
    """Return the steps of a command that the store treats as long."""
    steps = store.apply_in_steps(index, encode_command(command))
    assert steps is not None
    return steps


def apply_either_way(store: KeyValueStore, encoded: bytes) -> None:
    steps = store.apply_in_steps(1, encoded)
    if steps is None:
        store.apply(1, encoded)
    else:
        for _ in steps:
            pass


def state_of(store: KeyValueStore) -> tuple[object, ...]:
    """Return everything that readers can see, and a snapshot."""
    return (
        b"".join(store.snapshot()),
        len(store),
        store.next_due,
        store.page("", None, 9),
    )


def changes_in(store: KeyValueStore) -> list[tuple[Change, bool]]:
    """Return the whole history, in the order of the keys within an entry."""
    found, _ = store.history.read(0, "", 0, 10_000, 1 << 20)
    return found


@pytest.mark.medium
@settings(max_examples=100, deadline=None)
@given(st.lists(COMMANDS | st.just(BackupChunk("b", 0, b"")), max_size=12), st.data())
def test_incremental_apply_gives_the_same_result_as_applying_at_once(
    given_commands: list[Command], data: st.DataObject
) -> None:
    """
    The result and effect are the same, and nothing changes before the last step.

    A snapshot that starts in between has the state from before the command.
    """
    at_once, in_steps = KeyValueStore(AT_ONCE), KeyValueStore(IN_STEPS)
    for index, command in enumerate(given_commands, 1):
        encoded = encode_command(command)
        before = state_of(in_steps)
        steps = in_steps.apply_in_steps(index, encoded)
        if steps is None:
            result = in_steps.apply(index, encoded)
        else:
            snapshot_at, taken, view = data.draw(st.integers(0, 9)), 0, None
            while True:
                if taken == snapshot_at:
                    view = in_steps.snapshot()
                try:
                    next(steps)
                except StopIteration as end:
                    result = end.value
                    break
                taken += 1
                if view is None:
                    assert state_of(in_steps) == before
            if view is not None:
                assert b"".join(view) == before[0]
        assert result == at_once.apply(index, encoded)
        assert state_of(in_steps) == state_of(at_once)
        assert changes_in(in_steps) == changes_in(at_once)


@pytest.mark.medium
@settings(max_examples=50, deadline=None)
@given(SETS, WRITES | ONCE, st.integers(0, 9))
def test_partly_applied_command_has_no_effect_if_abandoned(
    first: Set, command: Command, taken: int
) -> None:
    store = KeyValueStore(IN_STEPS)
    store.apply(1, encode_command(first))
    before = state_of(store)
    steps = store.apply_in_steps(2, encode_command(command))
    if steps is None:
        return
    for _ in range(taken):
        if next(steps, "ended") == "ended":
            return
    steps.close()
    assert state_of(store) == before
    at_once = KeyValueStore(AT_ONCE)
    at_once.apply(1, encode_command(first))
    assert store.apply(2, encode_command(command)) == at_once.apply(
        2, encode_command(command)
    )
    assert state_of(store) == state_of(at_once)


def test_watchers_are_not_notified_of_a_partly_applied_command() -> None:
    """
    Each watcher is notified of the first change under its prefix.

    A watcher that was added in between is notified too.
    """
    store = KeyValueStore(IN_STEPS)
    store.apply(1, encode_command(Set((("old", ""),))))
    watchers = {prefix: Watcher() for prefix in ("", "b", "x")}
    for prefix, watcher in watchers.items():
        store.history.prefixes.add(prefix, watcher)
    pairs = tuple((key, "") for key in ("a1", "a2", "a3", "b1", "b2", "c1", "c2"))
    steps = steps_of(store, 2, Set(pairs))
    for _ in range(2):
        next(steps)
    late = Watcher()
    store.history.prefixes.add("a", late)
    store.history.prefixes.notify()
    assert not any(watcher.positions for watcher in watchers.values())
    for _ in steps:
        pass
    store.history.prefixes.notify()
    assert {key: watcher.positions for key, watcher in watchers.items()} == {
        "": [1],
        "b": [4],
        "x": [],
    }
    assert late.positions == [1]


@pytest.mark.medium
@settings(deadline=None)
@given(COMMANDS)
def test_incremental_encoding_matches_one_shot_encoding(command: Command) -> None:
    encoded: list[bytes] = []

    def steps() -> Generator[None]:
        encoded.append((yield from encode_in_steps(command, 3)))

    for _ in steps():
        pass
    assert encoded == [encode_command(command)]


def test_newline_separated_format_is_never_used_inside_another_command() -> None:
    command = Timestamped(1, Set((("a", ""), ("b", ""))))
    assert decode_command(encode_command(command)) == command


@pytest.mark.parametrize(
    "command",
    [
        Set((("a", ""), ("b", ""), ("c", ""))),
        Set((("a", ""), ("b", "\n"), ("c", ""))),
        Timestamped(1, Idempotent("t", Set((("a", ""), ("b", ""), ("c", "")), 1))),
    ],
)
def test_number_of_keys_is_estimated_from_the_encoded_command(command: Command) -> None:
    encoded = encode_command(command)
    assert may_have_parts(encoded, 3)
    assert not may_have_parts(encoded, 4)


@pytest.mark.parametrize("cut", [1, 5, 12, -1])
@pytest.mark.parametrize(
    "command",
    [
        Set((("a", "1"), ("b", "2"))),
        Set((("a", "1"), ("b", "2\n"))),
        Transaction((Exists("a"),), (Delete("a"), Get("b"))),
    ],
)
def test_truncated_command_is_never_partly_applied(command: Command, cut: int) -> None:
    store = KeyValueStore(IN_STEPS)
    before = state_of(store)
    encoded = encode_command(command)[:cut]
    with pytest.raises(CodecError):
        apply_either_way(store, encoded)
    assert state_of(store) == before


@pytest.mark.parametrize("more", [0, 1])
@pytest.mark.parametrize("value", ["1", "1\n"])
def test_incremental_and_one_shot_apply_reject_the_same_corrupt_commands(
    value: str, more: int
) -> None:
    """
    With a wrong byte anywhere, a long command is refused if a short one would be.

    :param more: the number of pairs that the command claims but does not have.
    """
    whole = encode_command(Set(tuple((key, value) for key in "abcd")))
    for position in range(5, len(whole)):
        damaged = bytearray(whole)
        damaged[4] += more
        damaged[position] ^= 1
        outcomes: list[object] = []
        for store in (KeyValueStore(AT_ONCE), KeyValueStore(IN_STEPS)):
            try:
                apply_either_way(store, bytes(damaged))
            except CodecError:
                outcomes.append(None)
            else:
                outcomes.append(state_of(store))
        assert outcomes[0] == outcomes[1], damaged


def test_transaction_may_have_as_many_parts_as_its_length_allows() -> None:
    command = encode_command(Transaction((), (Delete("k"),) * 10))
    assert may_have_parts(command, 10)
    assert not may_have_parts(command, len(command))
