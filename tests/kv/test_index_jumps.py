"""What a store does and remembers when an import or a restore moves its indexes."""

import pytest

from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import ETCD_VERSION, RequireVersion, Set
from hraftd.node.kv.etcd.layout import COMPACTED, compacted_revision
from hraftd.node.kv.snapshot import encode_chunks
from hraftd.node.kv.snapshot_header import Header
from hraftd.node.kv.store import KeyValueStore
from tests.kv.backups import NOW, Restored, backup
from tests.kv.stores import restored

#: An import of revision 6 with this bump puts the first leader's entry at this index.
BUMP = 10**13
FIRST, TERM = 6 + BUMP, int(NOW * 1000)

#: Each member computes this by itself, so it must be the same in every release.
START = 11_576_800_000_003


def imported():
    return restored(
        encode_chunks(Header(0, version=ETCD_VERSION, bump=BUMP), (), (), ())
    )


@pytest.mark.parametrize("is_copy", [False, True])
def test_indexes_jump_once_after_a_bumped_import(is_copy):
    store = restored(imported().snapshot()) if is_copy else imported()
    assert store.apply_no_op(FIRST, TERM) is True
    for each in store, restored(store.snapshot()):
        assert each.apply_no_op(FIRST + 1, TERM + 1) is False
        each.apply(FIRST + 2, encode_command(Set((("a", "1"),))))
        assert (each.history_start, each.get("a").index) == (START, START + 2)


def test_revisions_before_the_jump_are_compacted():
    store = imported()
    store.history.complete_after(FIRST - 1)
    store.apply_no_op(FIRST, TERM)
    assert store.history.complete_after(START + 9) == START
    assert compacted_revision(store.stored(COMPACTED)) == START


def test_recovery_replaces_a_pending_jump():
    store = imported()
    store.reset_index_offset(500)
    assert not store.apply_no_op(FIRST, TERM)
    assert store.client_index(FIRST) == FIRST + 500


def test_pending_jump_in_a_backup_does_not_move_the_cluster_that_restores_it():
    node = Restored()
    node.apply(RequireVersion(ETCD_VERSION))
    node.put("r", *imported().snapshot(), b"")
    assert node.store.was_restored
    assert not node.store.apply_no_op(node.index + 1, TERM)


def test_restore_starts_a_history_that_snapshots_keep():
    node = Restored()
    assert (node.store.was_restored, node.store.history_start) == (False, 0)
    node.put("r+500", *backup(), b"")
    for store in node.store, restored(node.store.snapshot()):
        assert (store.was_restored, store.restore_offset) == (True, 500)
        assert store.history_start == store.get("a").index


def test_start_of_the_history_is_unknown_after_a_snapshot_that_omits_it():
    assert restored(KeyValueStore().snapshot()).history_start is None
