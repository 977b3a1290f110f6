"""Every command and part is declared, and a command's properties follow from them."""

from typing import get_args, get_type_hints

import pytest
from hypothesis import given, settings

from hraftd.node.kv.codec import command_version, encode_command, headers
from hraftd.node.kv.commands import (
    NEWEST_VERSION,
    BackupChunk,
    Batch,
    BatchedWrite,
    Command,
    Delete,
    DeletePrefix,
    Expire,
    Get,
    Idempotent,
    JournalEntry,
    Operation,
    RequireVersion,
    Set,
    SetKeepingTTL,
    Timestamped,
    Transaction,
    Write,
)
from hraftd.node.kv.conditions import Condition, Exists
from hraftd.node.kv.declarations import (
    DECLARATIONS,
    Clock,
    keys_of,
    letter_of,
    required_version,
)
from hraftd.node.kv.etcd import requests as etcd
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.records import record_of
from hraftd.node.kv.state import run
from tests.kv.stores import WRITES, stores_nothing

#: The wire version and the fields of each class that a release writes to the log. Add
#: the classes of a new wire version; never change a line.
RELEASED = {
    "kv.commands.Set": "1 pairs ttl",
    "kv.commands.Delete": "1 key",
    "kv.commands.Get": "1 key",
    "kv.commands.Transaction": "1 conditions then otherwise",
    "kv.commands.Idempotent": "1 idempotency_key command",
    "kv.commands.Timestamped": "1 now command",
    "kv.commands.BackupChunk": "1 name number chunk",
    "kv.conditions.Exists": "1 key",
    "kv.conditions.Absent": "1 key",
    "kv.conditions.HasValue": "1 key value",
    "kv.conditions.ChangedAt": "1 key indexes",
    "kv.conditions.NotChangedAt": "1 key indexes",
    "kv.commands.SetKeepingTTL": "4 key value",
    "kv.commands.Expire": "4 key ttl",
    "kv.commands.DeletePrefix": "4 prefix",
    "kv.commands.Batch": "4 writes result_bytes",
    "kv.commands.RequireVersion": "4 version",
    "kv.commands.JournalEntry": "4 application epoch payload",
    "kv.commands.SetAccounts": "6 accounts",
    "kv.etcd.batches.EtcdBatch": "7 commands read_bytes",
    "kv.commands.RenewLeases": "7 leases",
    "kv.commands.SetUsers": "8 users",
    "kv.commands.KeepHistory": "8 prefix is_kept time",
    "kv.commands.EraseHistory": "8 scopes time",
    "kv.commands.MarkedTransaction": "8 conditions then otherwise mark",
    "kv.etcd.commands.EtcdCommand": "4",
    "kv.etcd.requests.Put": "4 key value lease prev_kv ignore_value ignore_lease",
    "kv.etcd.requests.Range": (
        "4 key range_end limit revision sort_order sort_target serializable keys_only "
        "count_only min_mod_revision max_mod_revision min_create_revision "
        "max_create_revision"
    ),
    "kv.etcd.requests.DeleteRange": "4 key range_end prev_kv",
    "kv.etcd.requests.Compare": (
        "4 key range_end target result version create_revision mod_revision value lease"
    ),
    "kv.etcd.requests.Txn": "4 compare success failure",
    "kv.etcd.requests.Grant": "4 ID TTL",
    "kv.etcd.requests.KeepAlive": "4 ID",
    "kv.etcd.requests.Revoke": "4 ID",
    "kv.etcd.requests.Sweep": "4 lease",
}


def members(*unions: object) -> set[type]:
    return {kind for union in unions for kind in get_args(union)}


def test_declarations_match_the_unions_exactly() -> None:
    unions = Command, Operation, Condition, etcd.WriteRequest, etcd.KeyRequest
    assert set(DECLARATIONS) == members(*unions) | {etcd.Compare}


@pytest.mark.parametrize(
    ("holder", "union"),
    [(EtcdCommand, etcd.WriteRequest), (etcd.Operation, etcd.KeyRequest)],
)
def test_etcd_commands_hold_only_the_requests_in_the_unions(
    holder: type, union: object
) -> None:
    fields = get_type_hints(holder)
    fields.pop("writable", None)
    assert members(*fields.values()) == members(union) | {type(None)}


def test_released_classes_keep_their_versions_and_fields() -> None:
    """An older node would stop at a new class or field, or silently ignore a field."""
    found = {}
    for kind, declaration in DECLARATIONS.items():
        name = f"{kind.__module__}.{kind.__name__}".removeprefix("hraftd.node.")
        # An etcd command gains a field for each new request, which has its own version.
        fields = () if kind is EtcdCommand else kind.__struct_fields__
        found[name] = " ".join([str(declaration.version), *fields])
    assert found == RELEASED
    assert BatchedWrite.__struct_fields__ == ("write", "idempotency_key", "digest")


def test_no_declaration_is_newer_than_the_newest_version() -> None:
    assert max(each.version for each in DECLARATIONS.values()) <= NEWEST_VERSION


@pytest.mark.parametrize(
    ("union", "reserved"),
    [
        (
            Command,
            [
                *(headers.SET_IN_LINES, headers.SET_EXPIRING, headers.EXPIRE),
                *(headers.TTL_TRANSACTION, headers.VERSIONED),
            ],
        ),
        (Operation, [headers.SET_EXPIRING]),
        (Condition, []),
    ],
)
def test_letters_are_unique_single_bytes(union: object, reserved: list[bytes]) -> None:
    letters = [*map(letter_of, get_args(union)), *reserved]
    assert len(set(letters)) == len(letters)
    assert {len(letter) for letter in letters} == {1}


def test_everything_in_a_batch_has_a_tag_and_declares_its_keys() -> None:
    for kind in members(Write, Operation, Condition):
        assert kind.__struct_config__.tag.encode() == letter_of(kind)
        assert DECLARATIONS[kind].keys is not None, kind


def test_classes_that_contain_other_declared_classes_declare_their_parts() -> None:
    def nests(annotation: object) -> bool:
        if annotation in (*DECLARATIONS, BatchedWrite, etcd.Operation):
            return True
        return any(map(nests, get_args(annotation)))

    for kind, declaration in DECLARATIONS.items():
        has_parts = any(map(nests, get_type_hints(kind).values()))
        assert (declaration.parts is not None) == has_parts, kind


def test_classes_with_a_ttl_declare_that_it_needs_the_clock() -> None:
    for kind, declaration in DECLARATIONS.items():
        has_ttl = "ttl" in kind.__struct_fields__
        if declaration.clock is not Clock.ALWAYS:
            assert (declaration.clock is Clock.WITH_TTL) == has_ttl, kind


def test_commands_that_may_need_the_clock_can_be_timestamped() -> None:
    timed = {
        kind
        for kind in members(Command) - {Timestamped}
        if DECLARATIONS[kind].clock is not Clock.NEVER
    }
    assert timed <= members(get_type_hints(Timestamped)["command"])


@pytest.mark.medium
@given(WRITES)
@settings(max_examples=150, deadline=None)
def test_transaction_uses_only_its_declared_keys(write: Write) -> None:
    """Batching and permissions both rely on this."""
    if not isinstance(write, Transaction):
        write = Transaction((), (write,))
    looked_up: set[str] = set()

    def look_up(key: str) -> bytes:
        looked_up.add(key)
        return record_of(1, "x")

    _, changes = run(write, 2, look_up)
    changed, read = keys_of(write)
    assert {key for key, _ in changes} <= {*changed}
    assert looked_up <= {*changed, *read}


def batch(*writes: Write) -> Batch:
    return Batch(tuple(map(BatchedWrite, writes)), 0)


def nested_txn(**request: object) -> EtcdCommand:
    inner = etcd.Txn([etcd.Compare(b"k")], failure=[etcd.Operation(**request)])
    return EtcdCommand.of(etcd.Txn(success=[etcd.Operation(request_txn=inner)]))


PUT, DELETE = Set((("k", "v"),)), Delete("k")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("command", "version", "is_allowed"),
    [
        (PUT, 1, False),
        (DELETE, 1, True),
        (Timestamped(1), 1, True),
        (Timestamped(1, Idempotent("t", DELETE)), 1, True),
        (Transaction((Exists("k"),), (DELETE,), (Get("k"),)), 1, True),
        (Transaction((), (DELETE,), (PUT,)), 1, False),
        (Transaction((), (DELETE,), (SetKeepingTTL("k", "v"),)), 4, False),
        (Timestamped(1, Transaction((), (DELETE, Expire("l", 1)))), 4, False),
        (Idempotent("t", DeletePrefix("k")), 4, True),
        (batch(DELETE, Transaction((), (Delete("l"),))), 4, True),
        (batch(DELETE, Transaction((), (), (PUT,))), 4, False),
        (BackupChunk("r", 0, b""), 1, False),
        (RequireVersion(4), 4, True),
        (JournalEntry("a", 0, b""), 4, False),
        (nested_txn(request_range=etcd.Range(b"k")), 4, True),
        (nested_txn(request_delete_range=etcd.DeleteRange(b"k")), 4, True),
        (nested_txn(request_put=etcd.Put(b"k")), 4, False),
        (EtcdCommand.of(etcd.Grant(1, 1)), 4, False),
        (EtcdCommand.of(etcd.KeepAlive(1)), 4, False),
        (EtcdCommand.of(etcd.Revoke(1)), 4, True),
        (EtcdCommand.of(etcd.Sweep("1")), 4, True),
    ],
)
def test_version_and_full_disk_rule_follow_from_the_parts(
    command: Command, version: int, is_allowed: bool
) -> None:
    encoded = encode_command(command)
    assert required_version(command) == command_version(encoded) == version
    assert stores_nothing(encoded) == is_allowed


@pytest.mark.parametrize("encoded", [b"?", b"V\xffT\x90"])
def test_unknown_command_is_not_allowed_when_the_disk_is_full(encoded: bytes) -> None:
    assert not stores_nothing(encoded)
