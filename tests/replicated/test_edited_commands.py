"""A member returns no result of a command whose code the others would outvote."""

from dataclasses import dataclass

import pytest

from hraftd.common.backup_format import BackupHeader, frame
from hraftd.raft.messages import Piece
from hraftd.replicated import OutcomeUnknown, Unavailable, command
from hraftd.replicated.checkpoints.checksum_reports import ChecksumReports
from hraftd.replicated.classes import Application
from hraftd.replicated.journal.locking import ReadWriteLock
from hraftd.replicated.journal.remote_calls import tag_of
from hraftd.replicated.journal.replica import Replica
from hraftd.replicated.journal.versions import Versions
from hraftd.replicated.testing import check_upgrade
from hraftd.replicated.upgrades.edits import Incompatible
from tests.replicated.virtual import VirtualMembers
from tests.tools.disks import snapshot_of


@dataclass
class Old:
    hraftd_name = "Hotel"
    beds: int = 3

    @command
    def fits(self, guests: int) -> bool:
        return guests <= self.beds

    @command
    def count(self) -> int:
        return self.beds


@dataclass
class New:
    hraftd_name = "Hotel"
    beds: int = 3

    @command
    def fits(self, guests: int) -> bool:
        return guests < self.beds

    count = Old.count


@pytest.mark.medium
@pytest.mark.parametrize("names", ["a", "ab", "abc", "abcd"])
def test_only_a_majority_answers_during_a_rolling_restart(names):
    cluster, classes = VirtualMembers(Old, names), dict.fromkeys(names, Old)
    for upgraded in names:
        cluster.stop(upgraded)
        cluster.restart(upgraded, New)
        classes[upgraded] = New
        for name, cls in classes.items():
            assert cluster.call(name, "count") == cls.beds
            if [*classes.values()].count(cls) > len(names) / 2:
                assert cluster.call(name, "fits", 3) == cls().fits(3)
            else:
                with pytest.raises(Unavailable, match=f"Hotel.fits on {name} differs"):
                    cluster.call(name, "fits", 3)


VERBOSE = False


def test_members_may_have_different_settings(monkeypatch):
    def new_class():
        @dataclass
        class Greeter:
            @command
            def greet(self) -> str:
                if VERBOSE:
                    print("greeting")
                return "hello"

        return Greeter

    cluster = VirtualMembers(new_class())
    monkeypatch.setitem(globals(), "VERBOSE", True)
    cluster.restart("a", new_class())
    assert cluster.call("a", "greet") == "hello"


def test_outvoted_member_keeps_no_result_for_a_retry():
    cluster, tag = VirtualMembers(Old), tag_of("key", b"")
    cluster.restart("a", New)
    service = cluster.services["b"]
    invocation = service.replica.application.encode_call(Old.fits, [3], {})
    service.call(invocation, lambda *_: None, tag=tag)
    cluster.run(0.5)
    kept = [cluster.services[n].replica.remote_calls.find(tag)[0] for n in "abc"]
    assert kept == [b"", b"Rtrue", b"Rtrue"]


def test_call_that_was_sent_before_the_member_knew_has_no_result():
    cluster = VirtualMembers(Old)
    cluster.restart("a", New)
    cluster.services["a"]._sender._upgrade_needed = lambda call: None
    with pytest.raises(OutcomeUnknown, match="has run, but the code of Hotel"):
        cluster.call("a", "fits", 3)


@pytest.mark.medium
def test_check_of_a_backup_only_warns_of_edited_calls_that_it_must_replay(tmp_path):
    cluster = VirtualMembers(Old, "a")
    cluster.services["a"]._is_checkpoint_due = lambda: False
    cluster.call("a", "fits", 1)
    chunks = list(cluster.machines["a"].running.store.snapshot())
    snapshot = snapshot_of([Piece(0, b"".join(chunks))], 1, 1)
    header = BackupHeader("cluster", 1, 1, snapshot.size, snapshot.digest)
    backup = tmp_path / "backup"
    backup.write_bytes(header.encode() + b"".join(map(frame, chunks)))
    with pytest.warns(UserWarning, match=r"Hotel\.fits was changed"):
        check_upgrade(New, backup)
    # The member itself has nobody to confirm the result.
    cluster.restart("a", New)
    assert "have to be replayed" in cluster.stopped["a"]


@pytest.mark.medium
def test_member_replays_edited_calls_if_others_can_confirm_the_result():
    cluster = VirtualMembers(Old)
    for service in cluster.services.values():
        service._is_checkpoint_due = lambda: False
    cluster.call("a", "fits", 1)
    cluster.run(0.5)
    cluster.restart("a", New)
    assert not cluster.stopped


def test_other_members_cannot_confirm_the_edited_calls_of_a_restored_backup():
    cluster = VirtualMembers(Old, "a")
    cluster.services["a"]._is_checkpoint_due = lambda: False
    cluster.call("a", "fits", 1)
    store, application = cluster.machines["a"].running.store, Application(New)

    def replay():
        replica = Replica(
            application,
            store,
            ChecksumReports("y", application.name),
            seconds=lambda: 0.0,
            lock=ReadWriteLock(lambda: None),
            versions=Versions(application, "y", lambda: ["y", "z"]),
        )
        while replica.has_work:
            replica.poll()

    replay()
    # A restore begins a new epoch.
    store.journal.epoch += 1
    with pytest.raises(Incompatible, match="have to be replayed"):
        replay()
