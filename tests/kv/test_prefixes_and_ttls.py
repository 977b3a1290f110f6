"""
Deleting a prefix, and keeping or changing a TTL.

The model in ``test_store.py`` checks their effects on keys and deadlines.
"""

import pytest

from hraftd.common.encoding.entries import CodecError
from hraftd.common.steps import run_to_completion
from hraftd.node.kv.codec import (
    command_version,
    decode_command,
    encode_command,
)
from hraftd.node.kv.commands import (
    Command,
    DeletePrefix,
    Expire,
    Idempotent,
    Set,
    SetKeepingTTL,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.records import record_of
from hraftd.node.kv.state import run
from hraftd.node.kv.store import KeyValueStore
from tests.kv.stores import restored, stores_nothing

NONE, ONE = b"\0\0\0\0", b"\0\0\0\1"


def only(operation: Expire | SetKeepingTTL) -> Transaction:
    return Transaction((), (operation,))


LAYOUTS = [
    (DeletePrefix("a"), b"F" + ONE + b"a"),
    (only(SetKeepingTTL("a", "b")), b"W%b%bK%ba%bb%b" % (NONE, ONE, ONE, ONE, NONE)),
    (only(Expire("a", 1)), b"W%b%bL%ba%b%b%b" % (NONE, ONE, ONE, NONE, ONE, NONE)),
    (only(Expire("a", None)), b"W%b%bL%ba%b" % (NONE, ONE, ONE, NONE * 3)),
]


@pytest.mark.parametrize(("command", "encoded"), LAYOUTS)
def test_prefix_and_ttl_commands_have_a_stable_encoding_and_require_version_4(
    command: Command, encoded: bytes
) -> None:
    assert encode_command(command) == encoded
    assert decode_command(encoded) == command
    for wrapped in (
        command,
        Idempotent("token", command),
        Timestamped(1, Idempotent("t", command)),
    ):
        assert command_version(encode_command(wrapped)) == 4
        store = KeyValueStore()
        store.apply(1, encode_command(wrapped))
        assert restored(store.snapshot()).version == 4


def test_old_transaction_format_rejects_newer_operations() -> None:
    """It would pass the version gate, and stop the older members."""
    with pytest.raises(CodecError, match="not valid for command type"):
        decode_command(b"T" + encode_command(only(Expire("a", 1)))[1:])


def test_prefix_deletion_is_allowed_when_the_disk_is_full() -> None:
    assert stores_nothing(encode_command(Idempotent("token", DeletePrefix("a"))))
    assert not stores_nothing(encode_command(only(SetKeepingTTL("a", "b"))))


def test_changing_a_ttl_does_not_notify_watchers() -> None:
    store = KeyValueStore()
    store.apply(1, encode_command(Set((("a", "1"),))))
    store.apply(2, encode_command(Timestamped(0, only(Expire("a", 1500)))))
    assert store.ttl("a") == 1.5
    assert store.history.read(0, "", 1, 10, 1000) == ([], None)


@pytest.mark.medium
def test_large_prefix_deletion_runs_incrementally_but_is_atomic() -> None:
    store = KeyValueStore()
    pairs = tuple((f"b/{number}", "") for number in range(30_000))
    store.apply(1, encode_command(Set((("a", ""), *pairs, ("c", "")))))
    store.apply(2, encode_command(Timestamped(0, Set(pairs[::10], 1000))))
    retried = encode_command(Idempotent("token", DeletePrefix("b/")))
    steps = store.apply_in_steps(3, retried)
    assert steps is not None
    for _ in range(10):
        next(steps)
        assert (len(store), store.deadlines) == (30_002, 3000)
    result = run_to_completion(steps)
    assert result == {"first": 3, "result": {"removed": 30_000}}
    assert [key for key, _ in store.page("", None, 9).items] == ["a", "c"]
    assert (store.deadlines, store.next_due, store.version) == (0, None, 4)

    store.apply(4, encode_command(Set(pairs)))
    assert run_to_completion(store.apply_in_steps(5, retried)) == result
    assert len(store) == 30_002


def test_changing_a_ttl_reports_whether_the_key_exists() -> None:
    transaction = Transaction((), (Expire("present", 5), Expire("missing", 5)))
    result, _ = run(transaction, 2, {"present": record_of(1, "v")}.get)
    assert result.results == (True, False)
