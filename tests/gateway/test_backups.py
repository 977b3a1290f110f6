"""The steps of a backup and of a restore, on a server without HTTP."""

from unittest.mock import Mock

import pytest
from attrs import evolve
from twisted.internet.defer import Deferred, fail
from twisted.internet.task import Clock

from hraftd.common.backup_format import BackupHeader, BackupReader
from hraftd.common.causes import Cause
from hraftd.common.steps import STEP_DELAY_SECONDS, run_to_completion
from hraftd.common.tuning import Tuning
from hraftd.interfaces import StorageError
from hraftd.node.gateway.backups.origin import has_lasting_keys, origins_after
from hraftd.node.gateway.backups.redaction import Redaction
from hraftd.node.gateway.backups.streaming import Backups
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.reads import Consistency, ReadLevel
from hraftd.node.kv import snapshot
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import (
    Delete,
    Get,
    Idempotent,
    KeepHistory,
    MarkedTransaction,
    Set,
    SetUsers,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.layout import KEYS, written
from hraftd.node.kv.etcd.requests import Put
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.kv.users import StoredUsers
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, unavailable, unknown
from tests.kv.stores import restored
from tests.server.groups import cluster, outcome
from tests.tools.sites import build_gateway

NOW = 1_800_000_000
LOCAL = Consistency(ReadLevel.LOCAL)
FOREIGN = BackupHeader("other", 1, 1, 1, b"", time=1000 * NOW)


class Node:
    """One server's backups. The cluster's leader is ``a``."""

    def __init__(self, *commands, names="a", name="a"):
        self.group = cluster(names, chunk_bytes=60)
        self.server, self.store = self.group.servers[name], self.group.stores[name]
        self.gateway = build_gateway(
            self.server, self.store, self.group.clock, time_of_day=lambda: NOW
        )
        self.backups = Backups(self.gateway, self.server, self.group.clock, bool)
        for command in commands:
            assert outcome(self.group, self.gateway.write(command)).index

    def run(self, coroutine):
        return outcome(self.group, Deferred.fromCoroutine(coroutine))

    def download(self, consistency=LOCAL):
        """Return the header and the chunks of a backup, or the failure."""

        async def download():
            backup = await self.backups.begin_backup(consistency, is_default=False)
            reader = BackupReader()
            chunks = reader.feed(backup.header.encode())
            while framed := await backup.read():
                chunks += reader.feed(framed)
            reader.end()
            backup.close()
            return backup.header, chunks

        return self.run(download())

    def restore(self, header, chunks, **options):
        """Return the upload, or the failure."""

        async def restore():
            upload = self.backups.begin_restore(None, **options)
            await upload.check_origin(header)
            await upload.check_fits(header)
            await upload.continue_after(header.index)
            for chunk in (*chunks, b""):
                await upload.put(chunk)
            return upload

        return self.run(restore())


def test_store_without_keys_reveals_no_value_in_its_results_or_its_history():
    read_and_delete = Transaction((), (Get("k"), Delete("k")))
    node = Node(
        KeepHistory("k", True, 0),
        Set((("k", "hunter2"),)),
        Idempotent("once", read_and_delete),
        Idempotent("plain", Delete("k")),
    )
    _, chunks = node.download()
    assert b"hunter2" not in b"".join(chunks)
    # The chunks of the history are left out, instead of being sent empty.
    assert len(chunks) < len([*node.store.snapshot()])
    assert restored(chunks).idempotency_keys == 2


def test_reactor_runs_between_the_chunks_of_both_passes():
    node, clock = Node(*(Set(((key, "v" * 60),)) for key in "abc")), Clock()
    backups, pauses = evolve(node.backups, clock=clock), 0
    begun = Deferred.fromCoroutine(backups.begin_backup(LOCAL, is_default=False))
    node.group.until(clock.getDelayedCalls)
    while not begun.called:
        clock.advance(STEP_DELAY_SECONDS)
        node.group.turn()
        pauses += 1
    assert pauses == 2 * len([*node.store.snapshot()]) - 1


def test_header_counts_every_write_of_a_shared_entry():
    node = Node()
    for key in b"a", b"b", b"c":
        node.gateway.write_etcd(EtcdCommand.of(Put(key)), OnFollower.FORWARD)
    node.group.ticks(2)
    header, _ = node.download()
    assert header.index == node.gateway.applied_index > node.server.last_applied


@pytest.mark.parametrize("error", [StorageError("bad sector"), ZeroDivisionError()])
def test_backup_that_cannot_be_prepared_releases_its_snapshot(monkeypatch, error):
    node = Node()
    monkeypatch.setattr(Redaction, "survey", Mock(side_effect=error))
    failure = node.download()
    if isinstance(error, StorageError):
        assert "cannot read its snapshot" in failure.value.message
    else:
        assert failure.value is error
    index = outcome(node.group, node.server.flush()).index
    assert outcome(node.group, node.server.take_snapshot()).last_index == index


def test_halted_object_is_backed_up_only_at_level_none():
    node, hosted = Node(), Mock()
    hosted.refuse_if_halted.side_effect = unavailable(ErrorCode.STALE, "halted")
    hosted.prepare_backup.side_effect = lambda: fail(ZeroDivisionError())
    node.gateway.application.attach(hosted, None)
    assert node.download().check(Refusal)
    assert node.download(Consistency(ReadLevel.NONE)).check(ZeroDivisionError)


@pytest.mark.parametrize("resume_ttls", [False, True])
def test_restore_reports_the_users_and_the_keys_that_have_expired(resume_ttls):
    source, users = KeyValueStore(), StoredUsers(1, "ann", "admin")
    source.apply(1, encode_command(SetUsers(users)))
    source.apply(2, encode_command(Timestamped(0, Set((("brief", "v"),), 5000))))
    node = Node(Set((("own", "v"),)))
    far_ahead = 2**50
    header = evolve(FOREIGN, index=far_ahead, time=1000 * (NOW - 60))
    upload = node.restore(
        header, source.snapshot(), allow_other_cluster=True, resume_ttls=resume_ttls
    )
    assert upload.users == users
    assert node.store.version == source.version
    assert bool(node.store.get("brief")) == resume_ttls
    assert any("left out 1 key" in it for it in upload.warnings) != resume_ttls
    assert node.gateway.applied_index > far_ahead
    assert node.store.origins == origins_after(header, "", KeyValueStore())


def test_follower_checks_an_origin_only_if_it_may_forward_and_is_current():
    node = Node(names="abc", name="b")

    def check(on_follower):
        return node.run(node.backups.begin_restore(on_follower).check_origin(FOREIGN))

    assert check(OnFollower.FORWARD) is None
    assert check(OnFollower.REDIRECT).check(Refusal)
    node.group.disk("b").hold()
    outcome(node.group, node.group.leader().propose(encode_command(Set((("k", ""),)))))
    node.group.clock.callLater(0.1, node.group.disk("b").release)
    assert check(OnFollower.FORWARD).value.code is ErrorCode.RESTORE_CONFLICT


FULL = unavailable(ErrorCode.DISK_FULL, "full")
REMOVED = unavailable(ErrorCode.OVERLOADED, "removed", Cause.USER_CHANGED)
NO_LEADER = unavailable(ErrorCode.NO_LEADER, "no leader")


@pytest.mark.parametrize(
    ("refusals", "is_final"),
    [
        ([FULL], True),
        ([REMOVED], True),
        ([NO_LEADER], False),
        ([unknown("timed out"), FULL], False),
    ],
)
def test_last_chunk_is_repeated_unless_it_is_certain_to_have_failed(refusals, is_final):
    node, pending = Node(), [*refusals]
    write = node.gateway.write

    def refusing(command, *arguments, **options):
        if pending and getattr(command, "chunk", None) == b"":
            return fail(pending.pop(0))
        return write(command, *arguments, **options)

    node.gateway.write = refusing
    node.restore(FOREIGN, KeyValueStore().snapshot())
    assert node.store.was_restored != is_final


def test_restore_of_a_related_backup_adds_no_origin():
    store = Mock(origins=origins_after(FOREIGN, "ours", KeyValueStore()))
    assert (
        origins_after(evolve(FOREIGN, origins=("00000000",)), "ours", store)
        == store.origins
    )
    assert origins_after(evolve(FOREIGN, cluster="ours"), "ours", store) == ()


@pytest.mark.parametrize(
    ("value", "is_lasting"),
    [
        (written(b"v", 0, 1, 7), False),
        (written(b"\xff", 1, 2, 0), True),
        ("plain", True),
    ],
)
def test_etcd_key_is_lasting_unless_it_has_a_lease(value, is_lasting):
    store = KeyValueStore(Tuning(step_keys=1))
    locks = MarkedTransaction((), (Set((("a", ""), ("b", ""))),))
    for index, command in enumerate((locks, Set(((KEYS + "k", value),))), 1):
        store.apply(index, encode_command(command))
    assert run_to_completion(has_lasting_keys(store)) == is_lasting
    assert len([*has_lasting_keys(store)]) >= 2


def test_object_redacts_its_checkpoint_but_no_other_item_of_the_journal():
    redaction = Redaction(Mock(checkpoint_redaction=lambda: bytes.upper))
    redaction.redact(next(KeyValueStore().snapshot()), is_first=True)
    items = [(b"checkpoint", b"state"), (b"entry", b"calls")]
    chunk = redaction.redact(
        snapshot.encode_items(snapshot.JOURNAL, items), is_first=False
    )
    assert [data for _, data in snapshot.read_items(chunk, 1)] == [b"STATE", b"calls"]


def test_second_restore_does_not_repeat_the_jump_of_the_first():
    node, indexes = Node(), []
    for _ in range(2):
        node.restore(FOREIGN, KeyValueStore().snapshot())
        indexes.append(node.gateway.applied_index)
    assert indexes[0] < indexes[1] < 1.01 * indexes[0]
