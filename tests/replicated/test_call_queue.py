"""How many waiting calls a batch takes, and which, with and without overload."""

from dataclasses import dataclass
from itertools import product
from math import inf

import pytest
from twisted.internet.task import Clock

from hraftd.common.overload.concurrency_limit import TARGET_SECONDS
from hraftd.common.overload.load_shedder import LoadShedder
from hraftd.replicated import command
from hraftd.replicated.runtime.call_queue import Call, CallQueue
from tests.replicated.virtual import VirtualMembers

MAX_CALLS = 100

#: The size of a batch, unless a test changes the duration of commands or commits.
BATCH = 8

#: How long an overload lasts after the last caller has given up.
OVERLOAD_SECONDS = 5


class Callers:
    """A queue whose calls are numbered in the order of their arrival."""

    def __init__(self, command_seconds=TARGET_SECONDS / BATCH, commits=()):
        self.clock = Clock()
        self.clock.advance(1000)
        self.shedder = LoadShedder(self.clock)
        self.queue = CallQueue(MAX_CALLS, lambda: command_seconds, self.shedder)
        self.cancelled = set()
        self._count = 0
        for seconds in commits:
            self.queue.record_commit(seconds)

    def add(self, count, *, is_remote=True, timeout=inf):
        numbers = range(self._count, self._count + count)
        self._count += count
        for number in numbers:
            now = self.clock.seconds()
            call = Call(
                invocation=number,
                on_outcome=pytest.fail,
                is_cancelled=lambda it=number: it in self.cancelled,
                queued_at=now,
                deadline=now + timeout,
                tag=b"tag" if is_remote else b"",
                needs=frozenset(),
                since=None,
            )
            self.queue.add(call)
            self.clock.advance(2**-20)
        return [*numbers]

    def cancel(self, numbers, after=1):
        self.clock.advance(after)
        self.cancelled.update(numbers)

    def expired(self):
        return [it.invocation for it in self.queue.pop_expired(self.clock.seconds())]

    def batch(self, *, is_sent=True):
        size = self.queue.begin_batch(self.clock.seconds())
        calls = [self.queue.pop() for _ in range(min(size, len(self.queue)))]
        self.queue.put_back([] if is_sent else calls)
        return [call.invocation for call in calls]


def test_call_has_only_its_first_outcome():
    outcomes = []
    call = Call(None, lambda *it: outcomes.append(it), bool, 0, 1, b"", frozenset(), 0)
    call.finish("result", None)
    call.finish(None, TimeoutError())
    assert outcomes == [("result", None)]


@pytest.mark.parametrize(
    ("command_seconds", "commits", "size"),
    [
        (0, [], MAX_CALLS),
        (1e-6, [], MAX_CALLS),
        (TARGET_SECONDS / 10, [], 10),
        (TARGET_SECONDS / 10, [0.001], 10),
        (60, [], 1),
        # The quickest commit counts, and a batch may run 16 times as long.
        (0.1, [1, 0.125, 1], 20),
        (0.1, [10], MAX_CALLS),
    ],
)
def test_batch_takes_the_oldest_calls_that_run_in_a_short_time(
    command_seconds, commits, size
):
    callers = Callers(command_seconds, commits)
    waiting = callers.add(MAX_CALLS + 1)
    assert callers.batch(is_sent=False) == waiting[:size]
    assert callers.batch() == waiting[:size]


@pytest.mark.parametrize(("patience", "size"), [(1, 2), (8, 8), (16, 16), (100, 32)])
def test_batches_are_short_for_a_while_after_an_impatient_caller(patience, size):
    callers = Callers(command_seconds=1 / 8, commits=[1 / 4])
    callers.cancel(callers.add(MAX_CALLS)[:1], after=patience)
    assert len(callers.batch()) == size
    callers.clock.advance(OVERLOAD_SECONDS - 1)
    assert len(callers.batch()) == size
    callers.clock.advance(1)
    assert len(callers.batch()) == 32


def test_call_expires_at_its_deadline():
    callers = Callers()
    began = callers.clock.seconds()
    first, second = callers.add(2, timeout=1)
    assert callers.expired() == []
    callers.clock.advance(began + 1 - callers.clock.seconds())
    assert callers.expired() == [first]
    callers.clock.advance(1)
    assert callers.expired() == [second]


@pytest.mark.parametrize("times_out", [False, True])
def test_newest_call_goes_first_for_each_remote_caller_that_a_backlog_drove_off(
    times_out,
):
    for is_remote, behind, waited in product([False, True], [5, 40], [0.1, 1]):
        callers = Callers()
        left = callers.add(3, is_remote=is_remote, timeout=waited if times_out else inf)
        waiting = callers.add(behind)
        if times_out:
            callers.clock.advance(waited)
            assert callers.expired() == left
        else:
            callers.cancel(left, after=waited)
        order = []
        while callers.queue:
            order += (number for number in callers.batch() if number not in left)
        if is_remote and len(left) + behind > BATCH and waited == 1:
            assert order == waiting[:-4:-1] + waiting[:-3]
            assert callers.shedder.shed == len(left)
        else:
            assert order == waiting
            assert callers.shedder.shed == 0


def overloaded(left, **options):
    callers = Callers(**options)
    callers.cancel(callers.add(left))
    return callers


@pytest.mark.parametrize("size", [1, 2, 8, 16])
def test_oldest_calls_keep_an_eighth_of_the_batches(size):
    callers = overloaded(32, command_seconds=TARGET_SECONDS / size)
    waiting = callers.add(40)
    sent = [number for _ in range(16 // size) for number in callers.batch()]
    assert sorted(sent) == waiting[:2] + waiting[-14:]


@pytest.mark.parametrize(("size", "share"), [(1, 1), (3, 2), (4, 2), (8, 4)])
def test_own_calls_keep_their_order_and_half_of_a_batch(size, share):
    callers = overloaded(32, command_seconds=TARGET_SECONDS / size)
    remote = callers.add(20)
    own = callers.add(20, is_remote=False)
    newest, oldest = remote[::-1][: size - share - size // 8], remote[: size // 8]
    assert callers.batch() == own[:share] + newest + oldest


def test_calls_that_were_not_sent_return_to_the_order_of_their_deadlines():
    callers = overloaded(3)
    waiting = callers.add(20, timeout=1)
    assert callers.batch(is_sent=False)[0] == waiting[-1]
    callers.clock.advance(1)
    assert callers.expired() == waiting


def test_oldest_calls_go_first_again_after_an_overload():
    callers = overloaded(32)
    assert callers.batch() == []
    callers.clock.advance(OVERLOAD_SECONDS)
    waiting = callers.add(20)
    assert callers.batch() == waiting[:BATCH]


def test_crowd_that_leaves_lets_at_most_one_full_batch_overtake():
    callers = overloaded(2 * MAX_CALLS)
    waiting = callers.add(2 * MAX_CALLS)
    sent = [number for _ in range(20) for number in callers.batch()]
    assert sorted(sent) == waiting[: len(sent) - MAX_CALLS] + waiting[-MAX_CALLS:]


# The queue within a member.


class SlowMember:
    """A cluster of one, whose commands take time on the member's clock."""

    def __init__(self, disk_seconds=0.001):
        #: For each command that has run, the position of its batch in the journal.
        self.positions = []
        self.disk_seconds_after_command = disk_seconds
        member = self

        @dataclass
        class Worker:
            jobs: int = 0

            @command
            def work(self, seconds: float) -> None:
                member.positions.append(member.service.replica.position)
                member.machine.running.clock.began -= seconds
                member.set_disk(member.disk_seconds_after_command)

        self.cluster = VirtualMembers(Worker, "a")
        self.service = self.cluster.services["a"]
        self.machine = self.cluster.machines["a"]
        self.set_disk(disk_seconds)

    def set_disk(self, seconds):
        self.machine.disk.fastest = self.machine.disk.slowest = seconds

    def work(self, count, seconds):
        """Make some calls at once, and return their errors."""
        application, errors = self.service.replica.application, []
        invocation = application.encode_call(application.cls.work, (seconds,), {})
        self.positions.clear()
        for _ in range(count):
            self.service.call(invocation, lambda _, error: errors.append(error))
        self.cluster.until(lambda: len(errors) == count)
        return [error for error in errors if error is not None]

    def first_batch(self, count):
        self.work(count, 0)
        return self.positions.count(self.positions[0])


@pytest.mark.medium
def test_batches_follow_the_recent_duration_of_commands():
    member = SlowMember()
    member.work(1, TARGET_SECONDS / 5)
    assert member.first_batch(20) == 5
    member.work(300, 0)
    assert member.first_batch(50) == 50
    for _ in range(10):
        member.work(10, TARGET_SECONDS / 5)
    assert member.first_batch(20) == 5


@pytest.mark.medium
def test_slow_disk_makes_batches_longer():
    member = SlowMember(disk_seconds=TARGET_SECONDS / 4)
    for _ in range(8):
        member.work(1, TARGET_SECONDS / 2)
    quick_disk = 2
    assert 2 * quick_disk < member.first_batch(30) < 10 * quick_disk


@pytest.mark.medium
def test_call_that_times_out_behind_others_blames_the_overload():
    member = SlowMember()
    member.work(1, TARGET_SECONDS)
    errors = member.work(20, TARGET_SECONDS)
    assert errors[-1].code == "overloaded"


@pytest.mark.medium
def test_call_that_times_out_in_an_outage_does_not_blame_an_overload():
    member = SlowMember()
    member.work(1, TARGET_SECONDS)
    member.cluster.run(2)
    # One batch is committed early in the wait, and then the disk stalls.
    member.disk_seconds_after_command = 60
    errors = member.work(5, TARGET_SECONDS)
    assert "could not be sent" in str(errors[-1])
    assert errors[-1].code != "overloaded"
