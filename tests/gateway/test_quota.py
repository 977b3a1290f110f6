"""What a leader accepts when its quota or its disk is full."""

from functools import partial
from types import SimpleNamespace

import pytest

from hraftd.node.gateway.gateway import Gateway
from hraftd.node.gateway.writes.outcomes import Written
from hraftd.node.gateway.writes.quota import MARGIN
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import (
    MARKS_VERSION,
    BackupChunk,
    Delete,
    Idempotent,
    JournalEntry,
    RequireVersion,
    Set,
    Transaction,
)
from hraftd.node.kv.conditions import Absent, Exists
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import refusal_of
from tests.gateway.batching import BatchingTestCase, put
from tests.tools.servers import set_command
from tests.tools.sites import build_gateway

QUOTA = 100_000
VALUE = "v" * 3000
MINUTE, HOUR = 60_000, 3_600_000


def lock(name: str, ttl: int = MINUTE) -> Transaction:
    return Transaction((Absent(name),), (put(name, "holder", ttl),))


def move(source: str, target: str) -> Transaction:
    return Transaction((Exists(source),), (Delete(source), put(target, VALUE)))


class QuotaTests(BatchingTestCase):
    quota = QUOTA

    def serve(self, name: str) -> Gateway:
        running = self.group.machines[name].running
        return build_gateway(
            running.server, running.store, running.clock, quota_bytes=lambda: self.quota
        )

    @property
    def size(self) -> int:
        return self.group.stores["a"].data_bytes

    def outcome(self, write, at="a"):
        self.submit(write, at=at)
        [outcome] = self.finish()
        return outcome

    def accepts(self, write, at="a") -> bool:
        return isinstance(self.outcome(write, at), Written)

    def count_accepted(self, write_for) -> int:
        return next(n for n in range(1000) if not self.accepts(write_for(n)))

    def fill(self) -> None:
        self.count_accepted(lambda n: put(f"large{n}", VALUE))
        self.count_accepted(lambda n: put(f"small{n}"))

    @pytest.mark.medium
    def test_non_ascii_keys_count_in_full_unless_they_are_exempt(self) -> None:
        def wide(number: int) -> Set:
            return put(f"\U0001f600{number:0500}")

        count = self.count_accepted(wide)
        # Four bytes for each character, and a copy in UTF-8.
        assert 0.9 * QUOTA < count * 5 * 500 < QUOTA
        quota, store = self.requests["a"].quota, self.group.stores["a"]
        quota.exempt_bytes = lambda: store.extra_bytes
        assert not quota.is_full
        assert self.count_accepted(lambda n: wide(count + n)) > 2 * count
        assert quota.is_full
        assert self.size - store.extra_bytes <= QUOTA

    @pytest.mark.medium
    def test_inserts_are_refused_at_the_quota_until_keys_are_deleted(self) -> None:
        self.fill()
        assert 0.99 * QUOTA < self.size <= QUOTA
        assert self.requests["a"].quota.is_full
        for at in "ab":
            refusal = self.outcome(put("new"), at)
            assert (refusal.status, refusal.code) == (409, ErrorCode.QUOTA_EXCEEDED)
            assert "the leader, a, is full" in refusal.message
            assert "of 100.0 kB" in refusal.message
            assert self.accepts(put("large0", VALUE.upper()), at)
        for number in range(2):
            assert self.accepts(Delete(f"large{number}"))
        assert not self.requests["a"].quota.is_full
        assert self.accepts(put("new", VALUE))

    def test_writes_in_flight_count(self) -> None:
        for number in range(100):
            self.submit(put(f"{number}", VALUE), size=len(VALUE), at="ab"[number % 2])
        self.finish()
        assert QUOTA - 2 * len(VALUE) < self.size <= QUOTA

    def test_overwrite_in_flight_counts_once_its_key_is_deleted(self) -> None:
        value, outcomes = "v" * (QUOTA // 2), []
        assert self.accepts(put("old", value))

        def insert(_) -> None:
            assert self.group.stores["a"].get("old") is None
            outcomes.append(self.a.propose(set_command("new", value)))

        self.a.propose(encode_command(Delete("old"))).addCallback(insert)
        self.a.propose(set_command("old", value))
        self.a.propose(set_command("other", "v" * (QUOTA // 10)))
        self.group.ticks(10)
        assert "is full" in self.failureResultOf(outcomes[0]).getErrorMessage()
        assert self.size <= QUOTA

    @pytest.mark.medium
    def test_locks_use_a_bounded_margin_and_are_renewed_beyond_it(self) -> None:
        self.fill()
        assert self.count_accepted(lambda n: lock(f"lock{n}")) > 10
        assert self.size <= QUOTA * (1 + MARGIN)
        assert self.accepts(put("lock0", "holder", HOUR // 2))

    @pytest.mark.medium
    def test_prolonged_keys_leave_room_for_locks(self) -> None:
        self.fill()
        for number in range(30):
            # The key marks a message as in progress, and then as seen.
            self.accepts(lock(f"seen{number}"))
            self.accepts(put(f"seen{number}", "holder", [HOUR, None][number % 2]))
        stored = self.group.stores["a"]
        brief = [n for n in range(30) if 0 < (stored.ttl(f"seen{n}") or 0) < 600]
        assert 1 < len(brief) < 15
        for number in brief:
            assert self.accepts(Delete(f"seen{number}"))
        assert self.size <= QUOTA * (1 + MARGIN / 2)

    @pytest.mark.medium
    def test_long_lived_keys_and_overwrites_leave_room_for_locks(self) -> None:
        self.fill()
        assert self.count_accepted(lambda n: lock(f"seen{n}", HOUR)) > 1
        self.count_accepted(lambda n: put("small0", "v" * n))
        assert self.count_accepted(lambda n: lock(f"lock{n}")) > 1

    @pytest.mark.medium
    def test_of_racing_workers_one_moves_a_job_and_none_is_refused(self) -> None:
        self.fill()
        self.quota, before = QUOTA // 2, self.size
        for worker in range(10):
            self.submit(move("large0", f"done{worker}"), at="ab"[worker % 2])
        won = [outcome.result.succeeded for outcome in self.finish()]
        assert sorted(won) == [False] * 9 + [True]
        assert self.size <= before

    @pytest.mark.medium
    def test_one_delete_in_flight_pays_for_only_one_insert(self) -> None:
        self.fill()
        for worker in range(10):
            self.submit(Transaction((), move("large0", f"done{worker}").then))
        self.finish()
        assert self.size <= QUOTA

    @pytest.mark.medium
    def test_locks_work_after_the_quota_was_lowered_below_the_data(self) -> None:
        self.fill()
        self.quota, before = QUOTA // 2, self.size
        assert not self.accepts(put("new"))
        assert self.count_accepted(lambda n: lock(f"lock{n}")) > 1
        assert self.size <= before + self.quota * MARGIN

    @pytest.mark.medium
    def test_locks_work_after_a_restore_of_more_data_than_the_quota(self) -> None:
        self.fill()
        self.quota, backup = QUOTA // 2, [*self.group.stores["a"].snapshot(), b""]
        for number in range(5):
            assert self.accepts(Delete(f"large{number}"))
        assert self.accepts(lock("before"))
        self.write_chunks("b", backup)
        assert self.size > 0.99 * QUOTA
        assert self.accepts(lock("after"))

    def write_chunks(self, name, backup):
        chunks = (BackupChunk(name, *each) for each in enumerate(backup))
        for command in RequireVersion(MARKS_VERSION), *chunks:
            self.requests["a"].write(command)
            self.group.ticks(2)

    def end_restore_before(self, backup, *writes, ahead=()):
        """Propose writes right behind a backup's last chunk; return those refused."""
        name = f"b{self.a.last_applied}"
        self.write_chunks(name, backup)
        commands = *ahead, BackupChunk(name, len(backup), b""), *writes
        refused = []

        def record(failure, command) -> None:
            # While the restore is being applied, the refusal invites another attempt.
            assert refusal_of(failure.value).code is ErrorCode.NOT_READY
            refused.append(command)

        for command in commands:
            self.a.propose(encode_command(command)).addErrback(record, command)
        self.group.ticks(10)
        return refused

    @pytest.mark.medium
    def test_write_behind_a_restore_is_not_judged_by_the_old_keys(self) -> None:
        store, value = self.group.stores["a"], "v" * (QUOTA // 5)
        self.fill()
        backup = [*store.snapshot()]
        insert = put("only before", value)
        retry = Idempotent("key", insert)
        for write in insert, Transaction((Absent("only before"),), (insert,)), retry:
            for number in range(8):
                assert self.accepts(Delete(f"large{number}"))
            self.group.settled(self.a.propose(encode_command(retry)))
            refused = self.end_restore_before(backup, write, Delete("small0"))
            assert refused == [write]
            assert 0.99 * QUOTA < self.size <= QUOTA
            assert self.outcome(insert).code == ErrorCode.QUOTA_EXCEEDED

    @pytest.mark.medium
    def test_write_behind_a_restore_needs_room_beside_the_backup(self) -> None:
        store = self.group.stores["a"]
        empty = [*store.snapshot()]
        self.fill()
        full = [*store.snapshot()]
        assert self.end_restore_before(empty) == []
        assert self.end_restore_before(empty, put("fits"), lock("lock")) == []
        assert store.get("fits") is not None
        write = put("new", VALUE)
        call = JournalEntry("class", 0, VALUE.encode())
        refused = self.end_restore_before(full, write, call)
        assert refused == [write]

    @pytest.mark.medium
    def test_delete_that_a_restore_undoes_makes_no_room_behind_it(self) -> None:
        self.fill()
        backup, write = [*self.group.stores["a"].snapshot()], put("new")
        deletes = [Delete(f"large{number}") for number in range(5)]
        refused = self.end_restore_before(backup, write, ahead=deletes)
        assert refused == [write]

    def error_at_the_election_after_a_restart(self, entries: int, deletes: int = 0):
        value, proposals = "v" * (QUOTA // entries - 200), []
        self.count_accepted(lambda n: put(f"{n}", value))
        for number in range(deletes):
            assert self.accepts(Delete(f"{number}"))
        for name in "abc":
            self.group.kill(name)

        def propose_if_elected(server) -> None:
            if server.leads and not proposals:
                assert server.last_applied < entries
                proposals.append(server.propose(set_command("new", value)))

        for name in "abc":
            server = self.group.start(name)
            server.on_change(partial(propose_if_elected, server))
            self.serve(name)
        self.group.until(lambda: bool(proposals))
        self.group.ticks(10)
        codes = []
        proposals[0].addErrback(lambda it: codes.append(refusal_of(it.value).code))
        self.successResultOf(proposals[0])
        return codes[0] if codes else None

    @pytest.mark.medium
    def test_new_leader_counts_the_entries_that_it_has_not_applied(self) -> None:
        code = self.error_at_the_election_after_a_restart(entries=30)
        assert code is ErrorCode.NOT_READY

    @pytest.mark.medium
    def test_new_leader_does_not_blame_the_quota_for_deleted_keys(self) -> None:
        code = self.error_at_the_election_after_a_restart(entries=20, deletes=20)
        assert code is None

    @pytest.mark.medium
    def test_new_leader_applies_a_long_log_before_it_checks_a_write(self) -> None:
        code = self.error_at_the_election_after_a_restart(entries=90)
        assert code is ErrorCode.QUOTA_EXCEEDED

    @pytest.mark.medium
    def test_full_disk_keeps_half_of_its_room_for_deletes(self) -> None:
        room = self.quota = 100_000
        assert self.accepts(Set((("old", VALUE), ("held", "v")), HOUR))
        self.a.health.free_disk_bytes = room
        assert self.outcome(put("new")).code is ErrorCode.DISK_FULL
        overwrites = self.count_accepted(lambda _: put("old", VALUE))
        assert 0 < overwrites * len(VALUE) <= room / 8
        assert self.accepts(lock("lock"))
        assert self.count_accepted(lambda _: put("held", "v", HOUR)) > 100
        assert self.a.health.free_disk_bytes >= room / 2
        assert self.accepts(Delete("old"))
        self.group.settled(self.a.take_snapshot())
        assert self.accepts(put("held", "v", HOUR))

    def test_full_disk_accepts_a_write_that_frees_more_than_it_logs(self) -> None:
        assert self.accepts(Set((("old", VALUE), ("small", "v"))))
        self.a.health.free_disk_bytes = 20_000
        self.count_accepted(lambda _: put("small"))
        assert self.accepts(Transaction((), (Delete("old"), put("summary"))))

    def test_full_disk_accepts_a_write_that_halves_a_value(self) -> None:
        assert self.accepts(put("old", VALUE))
        self.a.health.free_disk_bytes = 20_000
        half = put("new", VALUE[: len(VALUE) // 2])
        assert not self.accepts(half)
        assert self.accepts(Transaction((), (Delete("old"), half)))

    def test_entries_without_calls_share_the_room_of_one_command(self) -> None:
        quota = self.requests["a"].quota
        hosted = SimpleNamespace(commands_in=lambda command: {*command[-1:]} - {0})
        self.requests["a"].application.attach(hosted, None)
        self.a.health.free_disk_bytes = 100_000
        unnamed, named = (
            encode_command(JournalEntry("Queue", 0, it)) for it in (b"\0", b"x")
        )
        accepted = sum(quota.fits_on_full_disk(unnamed) for _ in range(200))
        assert 0 < accepted < 200
        assert quota.fits_on_full_disk(named)

    def test_command_that_fills_the_disk_leaves_room_for_other_commands(self) -> None:
        def call(name: str) -> JournalEntry:
            return JournalEntry("Queue", 0, name.encode())

        def accepts(name: str) -> bool:
            return quota.fits_on_full_disk(encode_command(call(name)))

        quota = self.requests["a"].quota
        hosted = SimpleNamespace(commands_in=lambda command: {command[-3:].decode()})
        self.requests["a"].application.attach(hosted, None)
        self.a.health.free_disk_bytes = 100_000
        assert 0 < sum(accepts("put") for _ in range(100)) < 100
        assert accepts("pop")
        assert sum(accepts(f"{number:03}") for number in range(200)) < 200
        assert self.accepts(lock("lock"))
