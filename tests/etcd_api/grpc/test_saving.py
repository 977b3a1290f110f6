"""The stream of ``etcdctl snapshot save``."""

import json
from hashlib import sha256
from io import BytesIO
from itertools import count
from types import SimpleNamespace

import pytest

from hraftd.common.parsing import ReadLevel
from hraftd.node.etcd_api.snapshots.bbolt import Reader
from hraftd.node.etcd_api.snapshots.saving import SnapshotFile
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Delete, JournalEntry, Set
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.web.access.audit import AuditLog
from hraftd.node.web.routes.backups import STALLED_SECONDS
from hraftd.security.users import basic_authorization
from tests.etcd_api.etcd_files import position
from tests.etcd_api.grpc import Call, Client, WithClient, message, parse
from tests.tools.grpc_codes import Code
from tests.tools.site_cluster import SiteCluster
from tests.web.secure import SECRET, Directory

SAVE = "Maintenance/Snapshot"
HEADER, REVISION, REMAINING, BLOB, KVS = 1, 3, 2, 3, 2
KEY, MOD_REVISION = 1, 3
EVERYTHING = message((1, b"\0"), (2, b"\0"))
LARGE = b"\xff" * 200_000


def buckets_in(call: Call) -> dict[bytes, list[tuple[bytes, bytes]]]:
    assert call.status == (Code.OK, "")
    data = b"".join(each[BLOB][0] for each in call.messages)
    first = call.messages[0]
    assert len(first[BLOB][0]) + first[REMAINING][0] == len(data)
    assert sha256(data[:-32]).digest() == data[-32:]
    reader = Reader(BytesIO(data))
    return {it: [*reader.descending(it)][::-1] for it in (b"key", b"lease", b"meta")}


class SavingTests(WithClient):
    def write(self, command) -> None:
        self.node.server.propose(encode_command(command))
        self.client.wait()

    def stalled_save(self) -> tuple[Client, Call]:
        self.client.put(b"large", LARGE)
        client = Client(self.node, window=1000)
        call = client.call(SAVE)
        assert call.data
        assert call.status is None
        return client, call

    def assert_saving_works(self) -> None:
        assert buckets_in(self.client.call(SAVE))
        assert not self.node.store.etcd_state.records._open_undo_logs()
        self.assert_released()

    def test_file_has_the_keys_in_order_of_revision_and_the_leases(self):
        for lease in (-1, 10, 9):
            self.client.call("Lease/LeaseGrant", message((1, 60), (2, lease)))
        puts = [message((2, message((1, b"%d" % n), (3, 9)))) for n in range(700)]
        self.client.put(b"z", LARGE)
        self.client.call("KV/Txn", message(*((2, put) for put in puts)))
        for key in (b"\xff", b"1", b"gone"):
            self.client.put(key, b"text")
        self.client.call("KV/DeleteRange", message((1, b"gone")))
        self.client.call("KV/Compact", message((1, 2)))
        read = self.client.call("KV/Range", EVERYTHING).response
        [revision] = parse(read[HEADER][0])[REVISION]

        buckets = buckets_in(self.client.call(SAVE))
        *keys, last = buckets[b"key"]
        assert sorted(value for _, value in keys) == sorted(read[KVS])
        for name, value in keys:
            assert [int.from_bytes(name[:8])] == parse(value)[MOD_REVISION]
        assert last == (position(revision + 1) + b"t", b"")
        assert {value for _, value in buckets[b"meta"]} == {position(revision + 1)}
        assert [value for _, value in buckets[b"lease"]] == [
            message((1, lease), (2, 60)) for lease in (9, 10, -1)
        ]
        self.assert_saving_works()

    def test_last_revision_counts_as_compacted_if_it_may_have_deleted_a_key(self):
        def added_revisions() -> int:
            buckets = buckets_in(self.client.call(SAVE))
            [compacted] = {value[:8] for _, value in buckets[b"meta"]}
            assert buckets[b"key"][-1][0].startswith(compacted)
            return int.from_bytes(compacted) - self.node.store.history.revisions.last

        self.client.put(b"a")
        assert added_revisions() == 0
        put, delete = message((2, message((1, b"b")))), message((3, message((1, b"a"))))
        self.client.call("KV/Txn", message((2, put), (2, delete)))
        assert added_revisions() == 1
        self.client.put(b"c")
        assert added_revisions() == 0
        self.node.store.history.deletions.forget()
        assert added_revisions() == 1

    def test_writes_during_a_save_are_not_in_the_file(self):
        for key in (b"a", b"b", b"c"):
            self.client.put(key, LARGE)
        client, call = self.stalled_save()
        self.client.call("KV/DeleteRange", EVERYTHING)
        self.client.put(b"d")
        client.is_reading = True
        client.h2.increment_flow_control_window(1 << 20, call.id)
        client.wait()
        keys = [parse(value)[KEY] for _, value in buckets_in(call)[b"key"]]
        assert keys == [[b"a"], [b"b"], [b"c"], [b"large"]]
        assert self.node.store.get("etcd/key/d")

    def test_stalled_client_holds_little_and_loses_the_mutex(self):
        client, stalled = self.stalled_save()
        waiting = self.client.call(SAVE)
        assert not waiting.data
        assert self.site.output_budget.used < len(LARGE) / 4
        self.node.clock.pump([STALLED_SECONDS / 60] * 61)
        client.wait()
        self.client.wait()
        assert stalled.reset is not None
        assert buckets_in(waiting)
        self.assert_saving_works()

    def test_lost_connection_ends_its_running_and_its_waiting_save(self):
        client, _ = self.stalled_save()
        client.call(SAVE)
        client.connection.lose()
        self.assert_saving_works()

    def test_any_data_that_would_be_omitted_is_a_reason_to_refuse(self):
        for name in (
            *("colour", "etcd/colour", "etcd/key/", "etcd/key/\u20ac"),
            *("etcd/lease/07", f"etcd/lease/{2**63}"),
        ):
            self.write(Set(((name, "1"),)))
            call = self.client.call(SAVE)
            assert (call.status[0], call.data) == (Code.FAILED_PRECONDITION, b"")
            assert name in call.status[1]
            assert "use hraftd backup" in call.status[1]
            self.write(Delete(name))
        self.write(Set((("etcd/key/brief", "1"),), 60_000))
        assert "etcd/key/brief" in self.client.call(SAVE).status[1]
        self.write(Delete("etcd/key/brief"))
        self.assert_saving_works()
        self.write(JournalEntry("Tally", 0, b""))
        assert "a replicated class" in self.client.call(SAVE).status[1]

    def test_right_to_read_all_keys_is_needed_and_refusals_are_audited(self):
        lines = []
        users = Directory(reader="read", writer="write:etcd/")
        self.start(security=users, audit=AuditLog(lines.append, int))

        def save_as(user: str) -> Call:
            token = basic_authorization(f"{user}:{user}{SECRET}").decode()
            return self.client.call(SAVE, token=token)

        assert self.client.call(SAVE).status[0] != Code.OK
        assert save_as("writer").status[0] == Code.PERMISSION_DENIED
        assert buckets_in(save_as("reader"))
        audited = [(it["user"], it["status"]) for it in map(json.loads, lines)]
        assert audited == [(None, 401), ("writer", 403)]


@pytest.mark.medium
def test_no_step_looks_at_more_than_a_few_thousand_keys(monkeypatch) -> None:
    store, keys = KeyValueStore(), 8000
    pairs = tuple((f"etcd/key/{n}", "") for n in range(keys))
    store.apply(2, encode_command(Set(pairs)))
    state = store.etcd_state.freeze()
    lookups, get = count(), state.records.get
    monkeypatch.setattr(state.records, "get", lambda it: (next(lookups), get(it))[1])
    file, before = SnapshotFile(state, 2), 0
    for steps in (file.prepare(), file.pieces()):
        for _ in steps:
            now = next(lookups)
            assert now - before < 2000
            before = now
    assert before > keys


@pytest.mark.medium
@pytest.mark.parametrize(
    ("level", "is_saved"), [(None, True), (ReadLevel.LINEARIZABLE, False)]
)
def test_isolated_node_saves_its_keys_unless_its_read_level_forbids_it(level, is_saved):
    cluster = SiteCluster()
    cluster.serve("c", read_level=level)
    cluster.group.cut("c")
    site = cluster.network.sites["c:11000"]
    client = Client(SimpleNamespace(site=site, clock=cluster.group.clock))
    call = client.call(SAVE)
    cluster.group.until(lambda: client.settle() or call.status, 2000)
    assert (call.status[0] == Code.OK) == is_saved
