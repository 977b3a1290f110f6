"""Calls outlast a change of leader or an outage, and leave nothing behind."""

import json
from itertools import product

import pytest
from twisted.trial.unittest import SynchronousTestCase

from hraftd.node.gateway.pending import Pending
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.requests import Put
from hraftd.raft.messages import AppendEntries
from hraftd.server.requests.refusals import unknown
from hraftd.server.timers import TICK
from tests.etcd_api import WithNode, b64, kv
from tests.tools.site_cluster import SiteCluster

NAME, QUEUE = b64("q"), {"key": b64("q/"), "range_end": b64("q0")}

#: What happens to an attempt whose outcome the node never learns.
LOST, APPLIED, LATE = FATES = "lost", "applied", "late"


class UnknownOutcomeTests(WithNode):
    """Each test runs for every sequence of fates of a call's first attempts."""

    def each_case(self):
        for count in (1, 2):
            for self.fates in product(FATES, repeat=count):
                self.setUp()
                self.late = []
                self.response_to("lease/grant", ID=1, TTL=600)
                yield

    def disturb(self, method, **fields):
        """Make a call whose first attempts have an unknown outcome."""
        gateway, fates = self.node.gateway, list(self.fates)
        write = gateway.write_etcd

        async def attempt(*command):
            if not fates:
                return await write(*command)
            if (fate := fates.pop(0)) == APPLIED:
                await write(*command)
            elif fate == LATE:
                self.late.append(command)
            raise unknown("the leader did not respond")

        patch = self.patch(gateway, "write_etcd", lambda *it: Pending.run(attempt(*it)))
        pending = self.begin(method, **fields)
        self.browser.network.settle(*[0.05] * 30)
        patch.restore()
        return self.successResultOf(pending)

    def deliver_late_attempts(self):
        for command in self.late:
            self.node.gateway.write_etcd(*command)
        self.browser.network.settle(0.025, 0.025)

    def leases(self):
        return {it["ID"] for it in self.response_to("lease/leases").get("leases", ())}

    def queue(self):
        return self.response_to("kv/range", **QUEUE).get("kvs", [])

    @pytest.mark.medium
    def test_renewal_succeeds(self):
        for _ in self.each_case():
            assert self.disturb("lease/keepalive", ID=1).json["result"]["TTL"] == "600"

    @pytest.mark.medium
    def test_grant_creates_one_lease_which_no_late_attempt_revives(self):
        for _ in self.each_case():
            granted = self.disturb("lease/grant", TTL=60).json
            assert (granted["TTL"], self.leases()) == ("60", {"1", granted["ID"]})
            self.response_to("lease/revoke", ID=granted["ID"])
            self.deliver_late_attempts()
            assert granted["ID"] not in self.leases()

    @pytest.mark.medium
    def test_revoke_succeeds_only_if_the_lease_existed(self):
        for _ in self.each_case():
            assert self.disturb("lease/revoke", ID=1).code == 200
            assert not self.leases()
            assert self.disturb("lease/revoke", ID=1).code == 504

    @pytest.mark.medium
    def test_campaign_succeeds_and_no_late_attempt_overwrites_a_proclamation(self):
        for _ in self.each_case():
            won = self.disturb("election/campaign", name=NAME, lease=1, value=b64("a"))
            leader = won.json["leader"]
            self.response_to("election/proclaim", leader=leader, value=b64("b"))
            self.deliver_late_attempts()
            assert [it["value"] for it in self.queue()] == [b64("b")]

    @pytest.mark.medium
    def test_release_succeeds_and_no_late_attempt_releases_the_next_lock(self):
        for method in ("lock/unlock", "election/resign"):
            for _ in self.each_case():
                won = self.response_to("election/campaign", name=NAME, lease=1)
                fields = won if "resign" in method else {"key": won["leader"]["key"]}
                assert self.disturb(method, **fields).code == 200
                assert not self.queue()
                self.response_to("lock/lock", name=NAME, lease=1)
                self.deliver_late_attempts()
                assert self.queue()

    @pytest.mark.medium
    def test_repeated_unlock_spares_a_lock_that_was_taken_after_its_first_attempt(self):
        self.response_to("lease/grant", ID=1, TTL=600)
        key = self.response_to("lock/lock", name=NAME, lease=1)["key"]
        gateway, write = self.node.gateway, self.node.gateway.write_etcd

        async def attempt(*command):
            patch.restore()
            await write(*command)
            await write(EtcdCommand.of(Put(b"q/1", lease=1)), *command[1:])
            raise unknown("the leader did not respond")

        patch = self.patch(gateway, "write_etcd", lambda *it: Pending.run(attempt(*it)))
        unlock = self.begin("lock/unlock", key=key)
        self.browser.network.settle(*[0.05] * 30)
        assert self.successResultOf(unlock).code == 504
        assert self.queue()

    @pytest.mark.medium
    def test_other_writes_are_never_repeated(self):
        for _ in self.each_case():
            leader = self.response_to("election/campaign", name=NAME, lease=1)
            for method, fields in (
                ("kv/put", kv("a")),
                ("kv/deleterange", {"key": b64("a")}),
                ("kv/txn", {"success": [{"request_put": kv("a")}]}),
                ("lease/grant", {"ID": 2, "TTL": 60}),
                ("election/proclaim", leader),
            ):
                self.fates = self.fates[:1]
                assert self.disturb(method, **fields).code == 504, method


class ClusterTests(SynchronousTestCase):
    def setUp(self):
        self.cluster = SiteCluster()
        self.group = self.cluster.group
        for lease in (1, 2, 3):
            self.call("lease/grant", ID=lease, TTL=600)
        self.held = self.call("lock/lock", name=NAME, lease=1)

    def start(self, method, at="b", **fields):
        return self.cluster.start(
            at, "POST", f"/v3/{method}", json.dumps(fields).encode()
        )

    def call(self, method, **fields):
        answer = self.cluster.wait(self.start(method, **fields))
        assert answer.code == 200, answer.body
        return answer.json

    def wait(self, seconds):
        for _ in range(round(seconds / TICK)):
            self.group.ticks(1)
            self.cluster.network.settle()

    @pytest.mark.medium
    def test_calls_at_a_follower_outlast_the_death_of_the_leader(self):
        self.group.holds = lambda message: message.sender == "a"
        calls = [self.start("lease/keepalive", ID=1) for _ in range(5)]
        calls += [
            self.start("lease/grant", TTL=60),
            self.start("lease/revoke", ID=3),
            self.start("lock/lock", name=b64("other"), lease=2),
            self.start("lock/unlock", key=self.held["key"]),
        ]
        self.wait(0.1)
        self.group.kill("a")
        assert {self.cluster.wait(it).code for it in calls} == {200}

    @pytest.mark.medium
    def test_waiting_call_outlasts_an_outage_and_a_cancelled_one_leaves(self):
        cancelled = self.start("lock/lock", name=NAME, lease=2)
        self.wait(0.2)
        waiting = self.start("lock/lock", name=NAME, lease=3)
        self.wait(0.2)
        self.group.cut("b")
        cancelled.addErrback(lambda _: None).cancel()
        self.wait(60)
        self.assertNoResult(waiting)
        self.group.heal()
        self.call("lock/unlock", key=self.held["key"])
        assert self.cluster.wait(waiting).json["key"] == b64("q/3")

    @pytest.mark.medium
    def test_unlock_at_a_follower_that_knows_only_an_older_lock_releases_the_new(self):
        self.group.holds = lambda it: (
            it.response is None and it.receiver == "b" and is_replication(it)
        )
        self.call("lock/unlock", at="a", key=self.held["key"])
        self.call("lock/lock", at="a", name=NAME, lease=1)
        unlock = self.start("lock/unlock", key=self.held["key"])
        self.wait(0.1)
        self.group.holds = lambda _: False
        self.group.deliver()
        assert self.cluster.wait(unlock).code == 200
        assert "kvs" not in self.call("kv/range", **QUEUE)

    @pytest.mark.medium
    def test_waiter_at_a_follower_asks_the_leader_before_it_reports_the_lock(self):
        waiting = self.start("lock/lock", name=NAME, lease=2)
        self.wait(0.2)
        self.group.holds = lambda it: not is_replication(it)
        self.call("lock/unlock", at="a", key=self.held["key"])
        assert self.group.stores["b"].get("etcd/key/q/1") is None
        self.call("lease/revoke", at="a", ID=2)
        self.group.holds = lambda _: False
        self.group.deliver()
        assert self.cluster.wait(waiting).json["error"] == "mutex: session is expired"

    @pytest.mark.medium
    def test_handover_at_the_leader_needs_no_round_of_heartbeats(self):
        waiting = self.start("lock/lock", at="a", name=NAME, lease=2)
        self.wait(0.2)
        self.group.holds = lambda it: is_replication(it) and not it.request.entries
        self.start("lock/unlock", at="a", key=self.held["key"])
        self.wait(0.1)
        assert self.successResultOf(waiting).json["key"] == b64("q/2")


def is_replication(message):
    return isinstance(message.request, AppendEntries)
