"""Leases, and the keys that end with them."""

from __future__ import annotations

import json

from twisted.trial.unittest import SynchronousTestCase

from hraftd.kv.codec import encode_command
from hraftd.kv.commands import Set
from tests.web.etcd import WithNode, b64, kv
from tests.web.test_anywhere import Cluster

A, Z = b64("a"), b64("z")


class LeaseTests(WithNode):
    def keys(self) -> list[str]:
        return [
            name.removeprefix("etcd/key/")
            for name, _ in self.node.store.records("etcd/key/", "")
        ]

    def test_end(self) -> None:
        """Keys live as long as their lease, and go with it."""
        self.told("lease/grant", TTL=10, ID=1)
        self.told("kv/put", **kv("a", lease=1))
        self.told("kv/put", **kv("b", lease=1))
        self.told("kv/put", **kv("b"))
        for _ in range(3):
            self.clock.pump([0.1] * 80)
            assert self.told("lease/keepalive", ID="1")["result"]["TTL"] == "10"
            assert self.keys() == ["a", "b"]
        alive = self.told("lease/timetolive", ID=1, keys=True)
        assert alive == {"ID": "1", "TTL": "10", "grantedTTL": "10", "keys": [A]}
        self.clock.pump([0.1] * 102)
        assert self.keys() == ["b"]

    def test_keys_of_before(self) -> None:
        """Keys that hraftd 0.3.0 has left behind go without any request."""
        keys = [(f"etcd/key/{n:04}", "0 1 7 text\nx") for n in range(1200)]
        keys += [(f"etcd/leased/7/{n:04}", "") for n in range(1200)]
        self.node.server.propose(encode_command(Set((*keys, ("etcd/key/z", "free")))))
        self.clock.advance(0.025)
        for _ in range(60):
            self.browser.network.settle(0.025)
            self.browser.network.finish_steps()
        assert self.keys() == ["z"]

    def test_revoked(self) -> None:
        self.told("lease/grant", TTL=10, ID=1)
        self.told("kv/put", **kv("a", lease=1))
        assert self.told("lease/leases") == {"leases": [{"ID": "1"}]}
        assert self.told("lease/revoke", ID=1) == {}
        assert self.keys() == []
        assert self.ask("kv/put", **kv("a", lease=1)).code == 404

    def test_same_id_again(self) -> None:
        """A new lease does not get the keys of an earlier one with its id."""
        left = (("etcd/key/a", "0 1 7 text\nx"), ("etcd/leased/7/a", ""))
        self.node.server.propose(encode_command(Set(left)))
        self.told("lease/grant", TTL=10, ID=7)
        assert self.keys() == []

    def test_all_keys_end_in_one_revision(self) -> None:
        """That holds for any number of them, whether it expires or is revoked."""
        for lease in (1, 2):
            self.told("lease/grant", TTL=5, ID=lease)
            puts = [{"request_put": kv(f"k{n}", lease=lease)} for n in range(1500)]
            self.told("kv/txn", success=puts)
            stream = self.watch(key=A, range_end=Z)
            if lease == 1:
                self.told("lease/revoke", ID=lease)
            for _ in range(60):
                self.browser.network.settle(0.1)
                self.browser.network.finish_steps()
                assert len(self.keys()) in (0, 1500)
                assert bool(self.keys()) == bool(self.node.store.deadlines)
            _, ended = map(json.loads, stream.text.splitlines())
            assert len(ended["result"]["events"]) == 1500
            stream.lose()

    def test_a_node_that_stood_still_has_not_used_up_a_lease(self) -> None:
        """An ordinary key's lifetime goes on meanwhile."""
        self.told("lease/grant", TTL=10, ID=1)
        self.told("kv/put", **kv("a", lease=1))
        self.node.requests.write(Set((("plain", ""),), 10_000))
        self.clock.pump([0.1] * 30)
        self.clock.advance(60)
        self.clock.pump([0.1] * 5)
        assert self.node.store.get("plain") is None
        assert self.told("lease/timetolive", ID=1)["TTL"] in ("5", "6")
        self.clock.pump([0.1] * 50)
        assert self.keys() == ["a"]
        self.clock.pump([0.1] * 20)
        assert self.keys() == []

    def test_a_renewal_after_an_outage_gets_no_extra_time(self) -> None:
        self.told("lease/grant", TTL=2, ID=1)
        self.clock.advance(60)
        assert self.told("lease/keepalive", ID=1)["result"]["TTL"] == "2"
        self.clock.pump([0.1] * 23)
        assert self.told("lease/leases") == {}

    def backup(self) -> bytes:
        pending = self.browser.start("GET", "/backup")
        self.browser.network.settle(*[0.025] * 10)
        return self.successResultOf(pending).body

    def restore(self, backup: bytes) -> None:
        pending = self.browser.start("POST", "/restore", backup)
        self.browser.network.settle(*[0.025] * 20)
        assert self.successResultOf(pending).code == 200

    def test_a_restore_neither_revives_a_lease_nor_ends_one(self) -> None:
        for lease in (1, 2):
            self.told("lease/grant", TTL=10, ID=lease)
        self.told(
            "kv/txn", success=[{"request_put": kv(k, "old", lease=1)} for k in "ab"]
        )
        self.told("kv/put", **kv("c", "old"))
        self.told("kv/put", **kv("d", "old"))
        backup = self.backup()
        self.told("lease/revoke", ID=1)
        self.told(
            "kv/txn", success=[{"request_put": kv(k, "new", lease=2)} for k in "ac"]
        )
        self.told("kv/put", **kv("d", "new"))
        live = self.told("kv/range", key=A, range_end=b64("d"))
        self.restore(backup)
        assert self.told("kv/range", key=A, range_end=b64("d")) == live
        assert self.told("kv/range", key=b64("d"))["kvs"][0]["value"] == b64("old")
        assert self.told("lease/leases") == {"leases": [{"ID": "2"}]}
        self.clock.pump([0.1] * 110)
        assert self.keys() == ["d"]
        self.setUp()
        self.restore(backup)
        assert self.keys() == ["c", "d"]
        assert self.told("lease/leases") == {}

    def test_names(self) -> None:
        """A lease without an id gets one; a time that is too long is refused."""
        lease = self.told("lease/grant", TTL=10)
        assert 0 < int(lease["ID"]) < 2**63
        assert self.ask("lease/grant", TTL=2**40).json["code"] == 11


class ClusterTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = Cluster()
        self.stores = self.cluster.group.stores
        self.ask("lease/grant", TTL=1, ID=1)
        for key in "xyz":
            self.ask("kv/put", **kv(key, lease=1))

    def ask(self, method: str, **fields: object) -> None:
        body = json.dumps(fields).encode()
        assert self.cluster.ask("b", "POST", f"/v3/{method}", body).code == 200

    def are_gone(self) -> bool:
        """Whether the keys are; before that, check that none goes before its lease."""
        left = 0
        for store in (self.stores["b"], self.stores["c"]):
            count = sum(store.record(f"etcd/key/{key}") is not None for key in "xyz")
            assert count == 3 or store.record("etcd/lease/1") is None
            left += count
        return not left

    def test_time_without_a_majority_does_not_count(self) -> None:
        group = self.cluster.group
        self.ask("lease/grant", TTL=3, ID=2)
        group.cut("b", "c")
        group.ticks(400)
        group.heal()
        self.cluster.elect()
        assert all(store.record("etcd/lease/2") for store in group.stores.values())
        group.until(lambda: group.stores["b"].record("etcd/lease/2") is None, 120)

    def test_changes_of_leader_keep_no_lease_alive(self) -> None:
        group = self.cluster.group
        self.ask("lease/grant", TTL=3, ID=2)
        for _ in range(20):
            group.until(group.has_leader)
            group.leader().transfer_leadership(None)
            group.ticks(7)
        assert group.stores["b"].record("etcd/lease/2") is None

    def test_leader_dies(self) -> None:
        """The next one has the keys go, and not before the lease."""
        self.cluster.group.kill("a")
        assert not self.are_gone()
        self.cluster.group.until(self.are_gone, 4000)
