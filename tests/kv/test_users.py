"""A secure cluster's users in the store, in its snapshots and in its backups."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from hraftd.common.encoding.entries import CodecError
from hraftd.node.gateway.backups.redaction import Redaction
from hraftd.node.kv import snapshot
from hraftd.node.kv.accounts import Accounts
from hraftd.node.kv.commands import (
    HISTORY_VERSION,
    NEWEST_VERSION,
    USERS_VERSION,
    KeepHistory,
    SetUsers,
)
from hraftd.node.kv.scopes import Scope
from hraftd.node.kv.snapshot_header import encode_header, read_header
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.kv.users import StoredUsers
from tests.kv.backups import Restored, backup
from tests.kv.stores import restore, restored

FIRST = StoredUsers(1, "ann", "admin", file_text="file", token_secret="secret")


def with_users() -> Restored:
    node = Restored()
    assert node.apply(SetUsers(FIRST)) is True
    return node


def test_only_the_next_revision_is_applied_and_it_keeps_the_secret():
    node = with_users()
    store = node.store
    store.on_users_change = Mock()
    for revision, is_applied in (1, False), (3, False), (2, True):
        change = SetUsers(StoredUsers(revision, "bob", "ann"))
        assert node.apply(change) is is_applied
        assert store.on_users_change.called == is_applied
    assert store.users == replace(FIRST, revision=2, text="bob", author="ann")
    assert store.users_set_at == node.index


def test_snapshot_replaces_the_users_and_reports_only_a_change():
    store = with_users().store
    store.on_users_change = Mock()
    chunks = [*store.snapshot()]
    restore(store, chunks)
    assert (store.users, store.users_set_at) == (FIRST, 0)
    assert not store.on_users_change.called
    restore(store, KeyValueStore().snapshot())
    assert (store.users, store.on_users_change.call_count) == (None, 1)


def test_restore_keeps_the_users_and_the_kept_prefixes_but_interrupts_the_history():
    node = with_users()
    node.apply(KeepHistory("a", True, 0))
    node.put("name", *backup(), b"")
    assert node.store.get("z") is None
    assert node.store.users == FIRST
    assert node.store.lasting.complete_after(Scope("a")).at == node.index


def test_backup_has_the_users_without_their_secret():
    found, redaction = [], Redaction(None)
    for number, chunk in enumerate(with_users().store.snapshot()):
        chunk = redaction.redact(chunk, is_first=not number)
        found.append(snapshot.users_in(chunk, is_first=not number))
    assert [*filter(None, found)] == [replace(FIRST, token_secret="")]


def first_chunk(version, kind, item):
    header, _ = read_header(next(KeyValueStore().snapshot()))
    return encode_header(replace(header, version=version)) + snapshot.encode_items(
        kind, [item]
    )


def test_backup_has_etcds_accounts_without_the_key_of_their_tokens():
    accounts = Accounts(revision=5, token_key=b"secret")
    chunk = first_chunk(NEWEST_VERSION, snapshot.ACCOUNTS, (b"1", accounts.encode()))
    chunk = Redaction(None).redact(chunk, is_first=True)
    assert snapshot.accounts_in(chunk) == Accounts(revision=5)


@pytest.mark.parametrize(
    ("version", "kind", "item", "reason"),
    [
        (USERS_VERSION, snapshot.USERS, (b"2", FIRST.encode()), "unknown format"),
        (USERS_VERSION, snapshot.USERS, (b"1", b"\xc1"), "users are malformed"),
        (USERS_VERSION - 1, snapshot.USERS, (b"1", FIRST.encode()), "chunk type"),
        (HISTORY_VERSION - 1, snapshot.LASTING, (b"1", b""), "chunk type"),
        (NEWEST_VERSION, b"Z", (b"1", b""), "chunk type"),
    ],
)
def test_chunk_that_its_version_cannot_have_is_refused(version, kind, item, reason):
    with pytest.raises(CodecError, match=reason):
        restored([first_chunk(version, kind, item)])
