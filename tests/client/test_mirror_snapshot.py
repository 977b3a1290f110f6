"""A mirror's snapshots behave like copies of a dictionary."""

import tracemalloc
from random import Random

from hraftd.client.mirror_snapshot import Snapshot


def test_snapshots_equal_a_dictionary_and_never_change():
    rng, keys = Random(0), [str(number) for number in range(60)]
    snapshot, expected, history = Snapshot({}), {}, []
    for _ in range(300):
        changes = {key: rng.choice(("", "a", None)) for key in rng.sample(keys, 2)}
        before, previous = expected, snapshot
        expected = {k: v for k, v in (before | changes).items() if v is not None}
        snapshot = previous.updated(changes)
        assert (snapshot is previous) == (expected == before)
        if rng.random() < 0.1:
            history.append((snapshot.as_dict().items(), expected.items()))
        history.append((snapshot, expected))
        assert len(snapshot) == len(expected)
        assert [*map(snapshot.get, keys)] == [*map(expected.get, keys)]
    assert all(seen == expected for seen, expected in history)


def test_few_changes_do_not_copy_many_keys():
    size = 100_000
    snapshot = Snapshot(dict.fromkeys(map(str, range(size)), "old"))
    tracemalloc.start()
    try:
        for key in range(100):
            snapshot = snapshot.updated({str(key): "new"})
            assert (snapshot[str(key)], len(snapshot)) == ("new", size)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    # A copy takes many bytes for each key.
    assert peak < size
