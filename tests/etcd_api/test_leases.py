"""Leases, and the keys that expire with them."""

import json

import pytest
from twisted.trial.unittest import SynchronousTestCase

from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Set
from tests.etcd_api import WithNode, b64, kv
from tests.tools.site_cluster import SiteCluster

A, Z = b64("a"), b64("z")


class LeaseTests(WithNode):
    def keys(self) -> list[str]:
        return [
            name.removeprefix("etcd/key/")
            for name, _ in self.node.store.records("etcd/key/", "")
        ]

    def test_keys_expire_together_with_their_lease(self) -> None:
        self.response_to("lease/grant", TTL=10, ID=1)
        self.response_to("kv/put", **kv("a", lease=1))
        self.response_to("kv/put", **kv("b", lease=1))
        self.response_to("kv/put", **kv("b"))
        for _ in range(3):
            self.clock.pump([0.1] * 80)
            assert self.response_to("lease/keepalive", ID="1")["result"]["TTL"] == "10"
            assert self.keys() == ["a", "b"]
        alive = self.response_to("lease/timetolive", ID=1, keys=True)
        assert alive == {"ID": "1", "TTL": "10", "grantedTTL": "10", "keys": [A]}
        self.clock.pump([0.1] * 102)
        assert self.keys() == ["b"]

    def test_keys_that_outlived_their_lease_in_version_0_3_0_are_cleaned_up(
        self,
    ) -> None:
        keys = [(f"etcd/key/{n:04}", "0 1 7 text\nx") for n in range(1200)]
        keys += [(f"etcd/leased/7/{n:04}", "") for n in range(1200)]
        self.node.server.propose(encode_command(Set((*keys, ("etcd/key/z", "free")))))
        self.clock.advance(0.025)
        for _ in range(60):
            self.browser.network.settle(0.025)
            self.browser.finish_steps()
        assert self.keys() == ["z"]

    def test_revoking_a_lease_deletes_its_keys(self) -> None:
        self.response_to("lease/grant", TTL=10, ID=1)
        self.response_to("kv/put", **kv("a", lease=1))
        assert self.response_to("lease/leases") == {"leases": [{"ID": "1"}]}
        assert self.response_to("lease/revoke", ID=1) == {}
        assert self.keys() == []
        assert self.ask("kv/put", **kv("a", lease=1)).code == 404

    def test_reused_lease_id_does_not_inherit_the_old_keys(self) -> None:
        left = (("etcd/key/a", "0 1 7 text\nx"), ("etcd/leased/7/a", ""))
        self.node.server.propose(encode_command(Set(left)))
        self.response_to("lease/grant", TTL=10, ID=7)
        assert self.keys() == []

    @pytest.mark.medium
    def test_all_keys_of_a_lease_are_deleted_in_one_revision(self) -> None:
        """Any number of keys is deleted at once, on expiry and on revocation."""
        for lease in (1, 2):
            self.response_to("lease/grant", TTL=5, ID=lease)
            puts = [{"request_put": kv(f"k{n}", lease=lease)} for n in range(1500)]
            self.response_to("kv/txn", success=puts)
            stream = self.watch(key=A, range_end=Z)
            if lease == 1:
                self.response_to("lease/revoke", ID=lease)
            for _ in range(60):
                self.browser.network.settle(0.1)
                self.browser.finish_steps()
                assert len(self.keys()) in (0, 1500)
                assert bool(self.keys()) == bool(self.node.store.deadlines)
            _, ended = map(json.loads, stream.text.splitlines())
            assert len(ended["result"]["events"]) == 1500
            stream.lose()

    def test_lease_ttl_is_paused_while_the_node_is_suspended(self) -> None:
        """The TTL of an ordinary key does keep running."""
        self.response_to("lease/grant", TTL=10, ID=1)
        self.response_to("kv/put", **kv("a", lease=1))
        self.node.gateway.write(Set((("plain", ""),), 10_000))
        self.clock.pump([0.1] * 30)
        self.clock.advance(60)
        self.clock.pump([0.1] * 5)
        assert self.node.store.get("plain") is None
        assert self.response_to("lease/timetolive", ID=1)["TTL"] in ("5", "6")
        self.clock.pump([0.1] * 50)
        assert self.keys() == ["a"]
        self.clock.pump([0.1] * 20)
        assert self.keys() == []

    def test_lease_renewed_after_an_outage_gets_only_its_normal_ttl(self) -> None:
        self.response_to("lease/grant", TTL=2, ID=1)
        self.clock.advance(60)
        assert self.response_to("lease/keepalive", ID=1)["result"]["TTL"] == "2"
        self.clock.pump([0.1] * 23)
        assert self.response_to("lease/leases") == {}

    def backup(self) -> bytes:
        pending = self.browser.start("GET", "/backup")
        self.browser.network.settle(*[0.025] * 10)
        return self.successResultOf(pending).body

    def restore(self, backup: bytes) -> None:
        pending = self.browser.start("POST", "/restore", backup)
        self.browser.network.settle(*[0.025] * 20)
        assert self.successResultOf(pending).code == 200

    def test_restoring_a_backup_leaves_the_current_leases_unchanged(self) -> None:
        for lease in (1, 2):
            self.response_to("lease/grant", TTL=10, ID=lease)
        self.response_to(
            "kv/txn", success=[{"request_put": kv(k, "old", lease=1)} for k in "ab"]
        )
        self.response_to("kv/put", **kv("c", "old"))
        self.response_to("kv/put", **kv("d", "old"))
        backup = self.backup()
        self.response_to("lease/revoke", ID=1)
        self.response_to(
            "kv/txn", success=[{"request_put": kv(k, "new", lease=2)} for k in "ac"]
        )
        self.response_to("kv/put", **kv("d", "new"))
        live = self.response_to("kv/range", key=A, range_end=b64("d"))
        self.restore(backup)
        assert self.response_to("kv/range", key=A, range_end=b64("d")) == live
        assert self.response_to("kv/range", key=b64("d"))["kvs"][0]["value"] == b64(
            "old"
        )
        assert self.response_to("lease/leases") == {"leases": [{"ID": "2"}]}
        self.clock.pump([0.1] * 110)
        assert self.keys() == ["d"]
        self.setUp()
        self.restore(backup)
        assert self.keys() == ["c", "d"]
        assert self.response_to("lease/leases") == {}

    def test_revision_of_a_lost_cluster_cannot_be_read_after_a_restore(self) -> None:
        self.response_to("kv/put", **kv("a", "old"))
        backup = self.backup()
        for _ in range(20):
            seen = self.ask("kv/put", **kv("a", "lost")).json["header"]["revision"]
        self.setUp()
        self.restore(backup)
        assert b"has been compacted" in self.ask("kv/range", key=A, revision=seen).body
        current = self.ask("kv/range", key=A).json["header"]["revision"]
        assert self.response_to("kv/range", key=A, revision=current)["kvs"]

    def test_lease_grant_generates_an_id_if_omitted_and_refuses_an_excessive_ttl(
        self,
    ) -> None:
        lease = self.response_to("lease/grant", TTL=10)
        assert 0 < int(lease["ID"]) < 2**63
        assert self.ask("lease/grant", TTL=2**40).json["code"] == 11


class ClusterTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = SiteCluster()
        self.stores = self.cluster.group.stores
        self.ask("lease/grant", TTL=1, ID=1)
        for key in "xyz":
            self.ask("kv/put", **kv(key, lease=1))

    def ask(self, method: str, **fields: object) -> None:
        body = json.dumps(fields).encode()
        assert self.cluster.ask("b", "POST", f"/v3/{method}", body).code == 200

    def are_gone(self) -> bool:
        """Return whether the keys are gone; assert that none left before its lease."""
        left = 0
        for store in (self.stores["b"], self.stores["c"]):
            count = sum(store.record(f"etcd/key/{key}") is not None for key in "xyz")
            assert count == 3 or store.record("etcd/lease/1") is None
            left += count
        return not left

    @pytest.mark.medium
    def test_response_about_a_negative_id_has_a_current_revision(self) -> None:
        cluster, group = self.cluster, self.cluster.group
        for method in ("timetolive", "keepalive"):
            group.cut("c")
            put = cluster.ask("b", "POST", "/v3/kv/put", json.dumps(kv("a")).encode())
            pending = cluster.start("c", "POST", f"/v3/lease/{method}", b'{"ID": -1}')
            group.ticks(1)
            group.heal()
            response = cluster.wait(pending).json
            revision = response.get("result", response)["header"]["revision"]
            assert int(revision) >= int(put.json["header"]["revision"])

    @pytest.mark.medium
    def test_lease_ttl_is_paused_while_the_cluster_has_no_majority(self) -> None:
        group = self.cluster.group
        self.ask("lease/grant", TTL=3, ID=2)
        group.cut("b", "c")
        group.ticks(400)
        group.heal()
        self.cluster.elect()
        assert all(store.record("etcd/lease/2") for store in group.stores.values())
        group.until(lambda: group.stores["b"].record("etcd/lease/2") is None, 120)

    @pytest.mark.medium
    def test_leader_changes_do_not_keep_a_lease_alive(self) -> None:
        group = self.cluster.group
        self.ask("lease/grant", TTL=3, ID=2)
        for _ in range(20):
            group.until(group.has_leader)
            group.leader().transfer_leadership(None)
            group.ticks(7)
        assert group.stores["b"].record("etcd/lease/2") is None

    def test_new_leader_deletes_leased_keys_only_after_the_lease_expires(self) -> None:
        self.cluster.group.kill("a")
        assert not self.are_gone()
        self.cluster.group.until(self.are_gone, 4000)
