"""The parts that bound the work of waits, queries and large results, without a node."""

from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass
from threading import Thread
from typing import NamedTuple

import attrs
import msgspec
import pytest
from twisted.internet.task import Clock

from hraftd.replicated.journal.locking import ReadWriteLock
from hraftd.replicated.journal.results import STEP_VALUES, copy_outcome
from hraftd.replicated.runtime.changes import ChangeNotifier
from tests.tools.processes import DEADLINE, until


def wake_ups(waiters, writes):
    """Return the versions that waiters see during a second of writes, and after it."""
    clock, seen = Clock(), []
    notifier = ChangeNotifier(clock)

    def woken(version):
        seen.append(version)
        notifier.until_changed(version, 1).addCallback(woken)

    for _ in range(waiters):
        notifier.until_changed(0, 1).addCallback(woken)
    for _ in range(writes):
        notifier.changed()
        clock.advance(1 / writes)
    clock.advance(10)
    return seen


def test_few_waiters_are_woken_by_every_change():
    assert wake_ups(waiters=1, writes=100) == list(range(1, 101))


def test_many_waiters_are_woken_once_for_many_changes_and_after_the_last():
    # Waking a waiter postpones the next announcement by over a millisecond. So the
    # first write is announced at once, and all the others together after that second.
    assert wake_ups(waiters=1000, writes=100) == [1] * 1000 + [2] * 1000


def test_queued_reader_gets_the_lock_before_the_writer_returns():
    available, seen = [], []
    lock = ReadWriteLock(lambda: available.append(None))
    assert lock.try_write()

    def query():
        until(lambda: seen)

    reader = Thread(target=lock.read, args=[query])
    reader.start()
    until(lambda: lock._queued)
    lock.end_write()
    seen.append(lock.try_write())
    reader.join(DEADLINE)
    assert (seen, available) == ([False], [None])
    assert lock.try_write()


@dataclass(frozen=True, slots=True)
class Data:
    items: list


@attrs.define
class Attrs:
    _items: list


class Struct(msgspec.Struct):
    items: list


class Named(NamedTuple):
    items: list


def run(outcome):
    """Return the copy of an outcome, and the number of steps that it took."""
    steps, count = copy_outcome("method", outcome), 1
    try:
        while True:
            next(steps)
            count += 1
    except StopIteration as end:
        return end.value, count


@pytest.mark.medium
@pytest.mark.parametrize(
    "wrap",
    [
        *(list, tuple, deque, Data, Attrs, Struct, Named),
        lambda rows: {"a": [({"b": rows},)]},
        lambda rows: dict(enumerate(rows)),
        lambda rows: OrderedDict(enumerate(rows)),
        lambda rows: defaultdict(list, enumerate(rows)),
        lambda rows: Counter(range(len(rows))),
        lambda rows: set(range(len(rows))),
    ],
)
def test_large_result_of_any_shape_is_copied_in_steps(wrap):
    rows = [[] for _ in range(10 * STEP_VALUES)]
    original = wrap(rows)
    (copy, error), steps = run((original, None))
    assert (copy, type(copy), error) == (original, type(original), None)
    assert steps > 10
    before = repr(copy)
    for row in rows:
        row.append("changed")
    assert repr(copy) == before


def test_views_iterators_and_exceptions_are_copied_in_steps():
    rows = {number: [] for number in range(10 * STEP_VALUES)}
    for view in (rows.items(), ((key, row) for key, row in rows.items())):
        (copy, _), steps = run((view, None))
        assert copy == list(rows.items())
        assert copy[0][1] is not rows[0]
        assert steps > 10
    (_, error), steps = run((None, KeyError(rows)))
    assert error.args == (rows,)
    assert error.args[0][0] is not rows[0]
    assert steps > 10


def test_copy_keeps_shared_values_and_cycles():
    record = Data([])
    record.items.extend([record, record.items])
    (copy, _), _ = run((record, None))
    assert copy is not record
    assert copy.items[0] is copy
    assert copy.items[1] is copy.items


def test_result_that_cannot_be_copied_becomes_an_error():
    (result, error), _ = run(([(each for each in ())], None))
    assert result is None
    assert "method ran, but its result cannot be copied" in str(error)
