"""A mirror's states behave like copies of a dictionary."""

import tracemalloc
from random import Random

from hraftd.client.mirroring.state import MirrorState


def test_states_equal_a_dictionary_and_never_change():
    rng, keys = Random(0), [str(number) for number in range(60)]
    state, expected, history = MirrorState({}), {}, []
    for _ in range(300):
        changes = {key: rng.choice(("", "a", None)) for key in rng.sample(keys, 2)}
        before, previous = expected, state
        expected = {k: v for k, v in (before | changes).items() if v is not None}
        state = previous.updated(changes)
        assert (state is previous) == (expected == before)
        if rng.random() < 0.1:
            history.append((state.as_dict().items(), expected.items()))
        history.append((state, expected))
        assert len(state) == len(expected)
        assert [*map(state.get, keys)] == [*map(expected.get, keys)]
    assert all(seen == expected for seen, expected in history)


def test_few_changes_do_not_copy_many_keys():
    size = 100_000
    state = MirrorState(dict.fromkeys(map(str, range(size)), "old"))
    tracemalloc.start()
    try:
        for key in range(100):
            state = state.updated({str(key): "new"})
            assert (state[str(key)], len(state)) == ("new", size)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    # A copy takes many bytes for each key.
    assert peak < size
