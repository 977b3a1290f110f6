"""New commands wait until all members support them; then old servers are kept out."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from attrs import evolve
from twisted.internet.defer import Deferred

from hraftd.common.backup_format import BackupHeader
from hraftd.common.releases import (
    BASELINE_VERSION,
    CURRENT,
    RELEASES,
    UNKNOWN,
    PeerVersion,
)
from hraftd.errors import Overloaded
from hraftd.node.gateway.backups.streaming import Backups
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.gateway import Gateway
from hraftd.node.gateway.writes.version_gate import VersionGate
from hraftd.node.gateway.writes.version_upgrade import VersionUpgrade
from hraftd.node.kv.commands import (
    BATCH_VERSION,
    MARKS_VERSION,
    NEWEST_VERSION,
    BackupChunk,
    Delete,
    RequireVersion,
)
from hraftd.node.kv.staged_backup import CANCEL
from hraftd.node.kv.store import KeyValueStore
from hraftd.peers.hello import WIRE_VERSION
from hraftd.raft.configuration import Configuration, Suffrage
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal
from tests.gateway.batching import BatchingTestCase, put
from tests.gateway.versions import GatedCluster
from tests.kv.commands import batch
from tests.tools.servers import member
from tests.tools.sites import build_gateway


def test_each_wire_version_maps_to_a_release() -> None:
    assert list(RELEASES) == list(range(1, WIRE_VERSION + 1))


@pytest.mark.parametrize(
    ("facts", "is_awaited"),
    [
        ({}, False),
        ({"http": "b:1"}, True),
        ({"suffrage": Suffrage.NONVOTER}, True),
        ({"version": PeerVersion(BASELINE_VERSION)}, True),
        ({"has_unstarted_voters": False}, True),
        ({"cluster_id": "id.3.7.1000.aa"}, True),
    ],
)
def test_only_a_voter_that_has_never_run_has_no_version_to_wait_for(facts, is_awaited):
    b = evolve(
        member("b"),
        http=facts.get("http", ""),
        suffrage=facts.get("suffrage", Suffrage.VOTER),
    )
    server = SimpleNamespace(
        server_id="a",
        cluster_id=facts.get("cluster_id", "id"),
        configuration=Configuration((member("a"), b)),
        consensus=SimpleNamespace(
            has_unstarted_voters=facts.get("has_unstarted_voters", True)
        ),
    )
    gate = VersionGate(server, KeyValueStore(), lambda _: facts.get("version", UNKNOWN))
    assert gate.allows(NEWEST_VERSION) != is_awaited


class BaselineTests(BatchingTestCase):
    """Neither ``a``, which leads, nor ``b`` has ever reached ``c``."""

    def serve(self, name: str) -> Gateway:
        running = self.group.machines[name].running
        server, store = running.server, running.store
        gate = VersionGate(
            server, store, lambda peer: CURRENT if peer == "a" else UNKNOWN
        )
        return build_gateway(server, store, running.clock, gate=gate)

    def require(self, at: str) -> Deferred:
        command = RequireVersion(BASELINE_VERSION)
        return self.group.settled(self.requests[at].write(command, OnFollower.FORWARD))

    def test_unreached_member_rules_out_only_versions_after_the_baseline(self) -> None:
        for name in "ab":
            assert self.requests[name].gate.allows(BASELINE_VERSION)
            assert not self.requests[name].gate.allows(BASELINE_VERSION + 1)
        assert self.group.stores["a"].version == 1
        self.successResultOf(self.require(at="b"))
        assert self.group.stores["a"].version == BASELINE_VERSION


class GateTests(GatedCluster):
    def entries_for_two_deletes(self, at: str = "a") -> int:
        for key in "kl":
            self.submit(Delete(key), at=at)
        return len({outcome.index for outcome in self.finish()})

    def required(self) -> list[int]:
        self.group.ticks(8)
        return [gate.required for gate in self.gates.values()]

    def test_batching_is_disabled_while_a_members_version_is_old_or_unknown(
        self,
    ) -> None:
        for version in (3, None):
            self.seen["a"]["c"] = version
            assert self.entries_for_two_deletes() == 2
        assert self.required() == [1, 1, 1]
        self.seen["a"]["c"] = 4
        assert self.entries_for_two_deletes() == 1
        assert self.required() == [4, 4, 4]

    def test_plain_set_commands_are_batched_even_if_members_run_an_old_version(
        self,
    ) -> None:
        self.seen["a"]["c"] = self.seen["b"]["c"] = 1
        for at in "ab":
            for key in "kl":
                self.submit(put(key), at=at)
            assert len({outcome.index for outcome in self.finish()}) == 1
        assert self.required() == [1, 1, 1]

    def test_forwarded_writes_are_not_batched_if_any_member_runs_an_old_version(
        self,
    ) -> None:
        """The clients do not notice."""
        self.seen["a"]["c"] = 3
        assert self.entries_for_two_deletes(at="b") == 2
        assert self.required() == [1, 1, 1]

    def test_leader_refuses_a_command_that_is_newer_than_itself(self) -> None:
        newer = NEWEST_VERSION + 1
        self.seen["a"].update(b=newer, c=newer)
        refused = self.failureResultOf(self.a.propose(b"V%cT" % newer), Overloaded)
        assert str(refused.value).endswith(f"version {newer}; upgrade or start a")

    def test_follower_does_not_rely_on_the_leader_to_check_versions(self) -> None:
        self.a.admission.check_command = lambda _: None

        def forward() -> Deferred:
            command = RequireVersion(BATCH_VERSION)
            writing = self.requests["b"].write(command, OnFollower.FORWARD)
            self.group.ticks(8)
            return writing

        self.seen["b"]["a"] = BATCH_VERSION - 1
        refusal = self.failureResultOf(forward(), Refusal).value
        assert refusal.code is ErrorCode.MEMBER_OUTDATED
        assert self.required() == [1, 1, 1]
        self.seen["b"]["a"] = BATCH_VERSION
        self.successResultOf(forward())

    def test_newly_added_member_of_unknown_version_disables_batching(self) -> None:
        self.group.join("d")
        assert self.entries_for_two_deletes() == 2

    def test_leader_raises_the_minimum_peer_version_before_a_batch_commits(
        self,
    ) -> None:
        self.group.holds = lambda _: True
        for key in "kl":
            self.submit(Delete(key))
        self.group.turn()
        assert self.group.stores["a"].version == 1
        assert self.gates["a"].required == 4

    def test_minimum_peer_version_survives_snapshots_and_restarts(self) -> None:
        """As a result, a member that is down no longer prevents batching."""
        self.entries_for_two_deletes()
        self.group.ticks(8)
        self.successResultOf(
            self.group.settled(self.group.servers["b"].take_snapshot())
        )
        self.group.kill("b")
        self.group.start("b")
        self.seen["b"].clear()
        self.requests["b"] = self.serve("b")
        assert self.gates["b"].required == 4
        self.group.ticks(80)
        assert self.entries_for_two_deletes(at="b") == 1

    def new_backup(self) -> bytes:
        """Return the first chunk of a backup that older releases cannot read."""
        source = KeyValueStore()
        source.apply(1, batch((Delete("k"), "1"), (Delete("l"), "2")))
        return next(source.snapshot())

    def begin_restore(self) -> Deferred:
        restoring = Backups(
            self.requests["a"], self.a, self.group.clock, requires_users=lambda: False
        ).begin_restore
        upload, chunk = restoring(None), self.new_backup()

        async def begin() -> object:
            await upload.check_fits(BackupHeader("cluster", 1, 1, len(chunk), b""))
            return await upload.put(chunk)

        return self.group.settled(Deferred.fromCoroutine(begin()))

    def test_restore_is_refused_while_a_member_runs_an_old_version(self) -> None:
        self.seen["a"].update(b=MARKS_VERSION, c=MARKS_VERSION - 1)
        refusal = self.failureResultOf(self.begin_restore(), Refusal).value
        assert (refusal.status, refusal.code, refusal.message) == (
            503,
            ErrorCode.MEMBER_OUTDATED,
            "this request requires every member to support wire protocol version "
            "8; upgrade or start c",
        )
        self.seen["a"]["c"] = MARKS_VERSION
        self.successResultOf(self.begin_restore())
        assert self.required() == [MARKS_VERSION] * 3

    def test_leader_lets_an_older_node_cancel_a_restore_but_not_send_one(self) -> None:
        def send(chunk: bytes) -> Deferred:
            command = BackupChunk("name", 0, chunk)
            return self.group.settled(self.requests["a"].write(command))

        refusal = self.failureResultOf(send(self.new_backup()), Refusal).value
        assert refusal.code is ErrorCode.MEMBER_OUTDATED
        self.successResultOf(send(CANCEL))

    def test_version_rises_once_when_the_last_member_has_the_newest(self) -> None:
        upgrade = VersionUpgrade(self.a, self.group.stores["a"], self.gates["a"])

        proposals = Mock(side_effect=self.a.propose)
        self.patch(self.a, "propose", proposals)

        def entries_after_polls() -> int:
            before = self.a.consensus.log.last_index
            for _ in range(3):
                upgrade.poll()
                upgrade.poll()
                self.group.ticks(8)
            return self.a.consensus.log.last_index - before

        for version in None, NEWEST_VERSION - 1:
            self.seen["a"].update(b=NEWEST_VERSION, c=version)
            assert entries_after_polls() == 0
        self.seen["a"]["c"] = NEWEST_VERSION
        follower = Mock(leads=False)
        VersionUpgrade(follower, self.group.stores["a"], self.gates["a"]).poll()
        assert not proposals.called
        assert not follower.propose.called
        # A proposal that is refused is repeated.
        self.a.health.is_draining = True
        assert entries_after_polls() == 0
        self.a.health.is_draining = False
        assert entries_after_polls() == 1
        assert self.required() == [NEWEST_VERSION] * 3
