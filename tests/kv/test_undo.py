"""The undo log remembers as much as fits, and more while a watcher needs it."""

from contextlib import suppress
from itertools import product
from math import inf

import pytest

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.kv.etcd import undo
from hraftd.kv.etcd.layout import KEYS
from hraftd.kv.etcd.undo import Forgotten, UndoLog
from hraftd.kv.history import History

NAME, RECORD = KEYS + "a", bytes(1000)

#: How many changes fit into the log and into its backlog, and how many take one step.
ROOM, BACKLOG, STEP = 3, 4, 2


def new_log(needed_after, record=RECORD):
    size = undo._OVERHEAD + len(NAME) + len(record or b"")
    tuning = Tuning(
        undo_bytes=ROOM * size, backlog_bytes=BACKLOG * size, etcd_step_keys=STEP
    )
    history = History(tuning=tuning)
    history.keep_after(needed_after)
    return history, UndoLog(history, tuning)


def known(log, indexes, names=(NAME,)):
    """Return the records that are not forgotten, by index and name."""
    records = {}
    for change in product(indexes, names):
        with suppress(Forgotten):
            records[change] = log.record_before(*change)
        assert log.size_before(*change) == len(records.get(change) or b"")
    return records


@pytest.mark.parametrize("needed_after", [0, 5, inf])
def test_backlog_has_the_latest_records_that_a_watcher_needs(needed_after):
    history, log = new_log(needed_after)
    indexes = range(1, 13)
    for index in indexes:
        log.save_one(index, NAME, RECORD)
        log.save_one(index, NAME, b"from within the same entry")
        backlog = [it for it in indexes if needed_after < it <= index - ROOM][-BACKLOG:]
        kept = [*backlog, *indexes[:index][-ROOM:]]
        assert known(log, indexes) == {(it, NAME): RECORD for it in kept}
        assert log.complete_after == max(index - ROOM, 0)
        # Writes are throttled while a watcher depends on the backlog.
        assert history.overdue == max(backlog, default=0)
    for served in kept[:-ROOM]:
        history.keep_after(served)
        assert min(known(log, indexes)) == (served + 1, NAME)


def test_neither_the_log_nor_the_history_lowers_the_overdue_index():
    history, log = new_log(0)
    history.overdue = ROOM
    for index in range(1, ROOM + 2):
        log.save_one(index, NAME, RECORD)
    assert history.overdue == ROOM
    history.record(1, [NAME], [bytes(DEFAULT_TUNING.history_bytes)])
    assert history.overdue == ROOM


@pytest.mark.parametrize(("needed_after", "fit"), [(1, ROOM + BACKLOG), (2, ROOM)])
def test_huge_entry_looks_up_only_the_keys_that_displace_all_others(needed_after, fit):
    _, log = new_log(needed_after, None)
    log.save_one(1, NAME, None)
    names, looked_up = [KEYS + letter for letter in "abcdefghijkl"], []
    steps = [len(looked_up) for _ in log.save(2, [*names, "native"], looked_up.append)]
    assert looked_up == names[-fit - 1 :]
    assert steps == [*range(STEP, fit + 2, STEP)]
    assert known(log, (1, 2), names) == {(2, name): None for name in names[-fit:]}
    assert log.complete_after == 2


@pytest.mark.parametrize(("needed_after", "fit"), [(0, ROOM + BACKLOG), (inf, ROOM)])
def test_load_knows_its_new_keys_until_it_is_first_displaced(needed_after, fit):
    _, log = new_log(needed_after)
    log.save_load(1, {NAME: RECORD})
    new = KEYS + "b"
    for later in range(1, fit + 1):
        expected = {(1, NAME): RECORD} | ({(1, new): None} if later < fit else {})
        assert known(log, [1], (NAME, new)) == expected
        log.save_one(1 + later, NAME, RECORD)
    assert not known(log, [1], (NAME, new))
