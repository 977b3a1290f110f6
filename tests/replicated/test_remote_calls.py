"""The table of remote calls is bounded, and survives a checkpoint."""

import pytest

from hraftd.common.tuning import SharedTuning, Tuning
from hraftd.replicated.checkpoints.codec import from_chunks
from hraftd.replicated.journal import remote_calls
from hraftd.replicated.journal.remote_calls import KeyReused, RemoteCalls, tag_of

SEGMENT_KEYS, SEGMENTS, OUTCOME_BYTES = 4, 3, 100
MAX_KEYS = SEGMENTS * SEGMENT_KEYS
SMALL = Tuning(
    shared=SharedTuning(segment_keys=SEGMENT_KEYS, segments=SEGMENTS),
    outcome_bytes=OUTCOME_BYTES,
)


def tag(number):
    return tag_of(f"key {number}", b"call")


def filled(count, outcome=b"x"):
    calls = RemoteCalls(lambda: 0.0, SMALL)
    for number in range(count):
        calls.record(tag(number), outcome)
    return calls


def outcomes(calls, count):
    return [(calls.find(tag(number)) or [None])[0] for number in range(count)]


def reloaded(calls):
    loaded = RemoteCalls(lambda: 0.0, SMALL)
    for chunks in calls.encode():
        [segment] = from_chunks(chunks)
        loaded.load(segment)
    return loaded


def test_key_belongs_to_one_call():
    calls = filled(1)
    assert calls.find(tag(0)) == (b"x", None)
    assert isinstance(calls.find(tag_of("key 0", b"other"))[1], KeyReused)
    assert calls.find(tag(1)) is None


def test_oldest_keys_are_forgotten_whatever_the_size_of_the_outcomes():
    # One key too many makes the table forget its whole oldest segment.
    count = MAX_KEYS + 1
    for outcome in (b"x", b"x" * 60):
        known = [each is not None for each in outcomes(filled(count, outcome), count)]
        assert known == [False] * SEGMENT_KEYS + [True] * (count - SEGMENT_KEYS)


def test_oldest_outcomes_are_discarded_before_their_keys():
    count, outcome = 6, b"x" * 40
    kept = OUTCOME_BYTES // len(outcome)
    expected = [b""] * (count - kept) + [outcome] * kept
    assert outcomes(filled(count, outcome), count) == expected


def test_large_outcomes_are_discarded_before_older_small_ones(monkeypatch):
    monkeypatch.setattr(remote_calls, "_LARGE_BYTES", 10)
    calls = filled(1)
    # Together, these two outcomes exceed OUTCOME_BYTES.
    for number in (1, 2):
        calls.record(tag(number), b"y" * 60)
    assert outcomes(calls, 3) == [b"x", b"", b"y" * 60]


@pytest.mark.medium
@pytest.mark.parametrize("count", range(15))
def test_reloaded_table_goes_on_like_the_original(count):
    original = filled(count, b"x" * 30)
    loaded = reloaded(original)
    for number in range(count, 30):
        for calls in (original, loaded):
            calls.record(tag(number), b"y" * 30)
        assert outcomes(loaded, 30) == outcomes(original, 30)
        assert outcomes(reloaded(original), 30) == outcomes(original, 30)


@pytest.mark.parametrize(
    ("count", "is_complete"), [(MAX_KEYS - SEGMENT_KEYS, True), (MAX_KEYS + 1, False)]
)
def test_full_table_without_ages_may_have_forgotten_anything(count, is_complete):
    loaded = reloaded(filled(count))
    loaded.finish_loading([])
    # The table's clock stands at 0.
    assert loaded.remembers_since(-1.0) == is_complete
    assert loaded.remembers_since(1.0)
