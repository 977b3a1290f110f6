"""The header's revision, compactions, and the size of the history."""

import pytest

from hraftd.common.tuning import Tuning
from hraftd.node.etcd_api.old_data.minimum_revision import (
    MinimumRevision,
    raise_revision,
)
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Delete, Set, Timestamped
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.requests import Grant, Put
from hraftd.node.kv.store import KeyValueStore
from tests.etcd_api import WithNode, b64, kv
from tests.etcd_api.watches import load, results

COMPACTED = "etcdserver: mvcc: required revision has been compacted"


class RevisionTests(WithNode):
    def revision_of(self, method: str, **fields: object) -> int:
        content = self.ask(method, **fields).json
        return int(content.get("result", content)["header"]["revision"])

    def test_only_a_change_to_a_key_raises_the_revision(self) -> None:
        assert self.revision_of("kv/range", key=b64("a")) == 1
        last = self.revision_of("kv/put", **kv("a"))
        never = [{"key": b64("a"), "target": "VALUE", "value": b64("never")}]
        self.node.gateway.write(Set((("native", ""),)))
        for method, fields in (
            ("lease/grant", {"ID": 7, "TTL": 60}),
            ("lease/keepalive", {"ID": 7}),
            ("lease/revoke", {"ID": 7}),
            ("kv/txn", {"compare": never, "success": [{"request_put": kv("a")}]}),
            ("kv/deleterange", {"key": b64("absent")}),
            ("kv/compaction", {"revision": last}),
            ("kv/range", {"key": b64("a")}),
            ("maintenance/status", {}),
        ):
            assert self.revision_of(method, **fields) == last, method
        self.node.gateway.write(Set((("etcd/key/b", ""),)))
        assert self.revision_of("kv/range", key=b64("a")) > last

    def test_applied_index_is_reported_until_a_floor_is_set(self) -> None:
        gateway = self.node.gateway
        self.ask("kv/put", **kv("a"))
        gateway.history.revisions.require_minimum(gateway.applied_index)
        self.ask("kv/put", **kv("a"))
        self.ask("lease/grant", TTL=60)
        before = self.revision_of("kv/range", key=b64("a"))
        assert before == gateway.applied_index
        keys = len(self.node.store)
        gateway.write(Delete("etcd/floor"))
        floor = self.revision_of("lease/grant", ID=7, TTL=60)
        assert before < floor == self.revision_of("lease/revoke", ID=7)
        assert len(self.node.store) == keys

    def test_node_without_its_marker_announces_a_floor_and_then_sets_it(self) -> None:
        server, gateway = self.node.server, self.node.gateway
        revisions, before = gateway.history.revisions, server.last_applied
        MinimumRevision(server, gateway, self.clock, None).startService()
        self.clock.pump([0.025] * 40)
        assert (revisions.announced, revisions.needs_minimum) == (before + 1, True)
        self.clock.pump([0.025] * 200)
        assert (revisions.minimum, revisions.needs_minimum) == (before + 2, False)
        assert server.last_applied == before + 2

    def test_floor_counts_only_above_the_index_that_an_older_release_reported(
        self,
    ) -> None:
        store, floor, applied = KeyValueStore(), 91, 99
        store.apply(floor, encode_command(Delete("etcd/floor")))
        store.history.revisions.require_minimum(floor - 1)
        assert store.history.etcd_revision(applied) == floor
        store.history.revisions.require_minimum(floor)
        assert store.history.etcd_revision(applied) == applied

    def test_need_for_a_floor_reaches_other_nodes_by_log_and_by_snapshot(self) -> None:
        self.node.gateway.history.revisions.require_minimum(0)
        raise_revision(self.node.gateway)
        self.ask("lease/grant", TTL=60)
        by_log, by_snapshot = KeyValueStore(), KeyValueStore()
        by_log.apply(5, encode_command(Delete("etcd/floor-needed")))
        load(by_snapshot, list(self.node.store.snapshot()))
        for store in by_log, by_snapshot:
            assert store.history.etcd_revision(90) == 90
            store.apply(91, encode_command(Delete("etcd/floor")))
            assert store.history.etcd_revision(99) == 91

    def test_compaction_ends_earlier_reads_watches_and_compactions(self) -> None:
        first, second = (self.revision_of("kv/put", **kv("a")) for _ in range(2))
        self.response_to("kv/compaction", revision=second)
        read = {"key": b64("a"), "revision": first}
        both = [{"request_put": kv("b")}, {"request_range": read}]
        for method, fields in (
            ("kv/range", read),
            ("kv/txn", {"success": both}),
            ("kv/compaction", {"revision": first}),
            ("kv/compaction", {"revision": second}),
        ):
            assert self.ask(method, **fields).json["message"] == COMPACTED
        assert self.response_to("kv/range", key=b64("a"), revision=second)["kvs"]
        _, cancelled = results(self.watch(key=b64("a"), start_revision=first))
        assert cancelled["compact_revision"] == str(second)
        _, events = results(self.watch(key=b64("a"), start_revision=second))
        assert len(events["events"]) == 1


@pytest.mark.parametrize("shortcuts", [True, False])
def test_each_change_to_a_key_counts_once_in_the_history(shortcuts: bool) -> None:
    store = KeyValueStore(Tuning(history_changes=64, shortcuts=shortcuts))
    requests = [Grant(7, 60), *(Put(b"%d" % n, lease=7) for n in range(64))]
    for index, request in enumerate(requests, 2):
        assert store.history.complete_after(index) == 0
        store.apply(index, encode_command(Timestamped(0, EtcdCommand.of(request))))
    assert store.history.complete_after(index) > 0
