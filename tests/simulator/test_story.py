"""Describing a recorded history in words, and choosing the part to show."""

from copy import copy
from typing import TYPE_CHECKING

import pytest

from hraftd.simulator.recording import Interval, Recording
from hraftd.simulator.schedule import Schedule
from hraftd.simulator.story import part_of, sentences

if TYPE_CHECKING:
    from collections.abc import Sequence


@pytest.mark.medium
def test_most_eventful_time_range_is_shown_by_default(recording: Recording) -> None:
    """Here, that is when the leader is killed and another one is elected."""
    first, last = part_of(recording, None, None)
    assert first < 2.0 < last < first + 2.6
    told = [one.text for one in sentences(recording) if first <= one.time <= last]
    assert "the leader, is killed" in told[0]
    assert "leads term 3" in told[-1]


def test_displayed_time_range_leads_up_to_the_violation(recording: Recording) -> None:
    """The violation is the last sentence."""
    failed = copy(recording)
    failed.violation, failed.violated = ValueError("two leaders"), 4.0
    assert part_of(failed, None, None) == (3.0, 4.0)
    texts = [one.text for one in sentences(failed) if one.time <= 4.0]
    assert texts[-1] == "violated: two leaders"


def test_requested_time_range_is_clamped_to_the_recording(recording: Recording) -> None:
    """It lasts one second if only one end is given."""
    end = recording.schedule.world.now
    assert part_of(recording, 1.0, 1.5) == (1.0, 1.5)
    assert part_of(recording, 2.0, None) == (2.0, 3.0)
    assert part_of(recording, None, 2.0) == (1.0, 2.0)
    assert part_of(recording, 0.0, 1e9) == (0.0, end)
    first, last = part_of(recording, 1e9, None)
    assert first == end < last


@pytest.mark.parametrize(
    ("ways", "words"),
    [
        (("s1 s2", "s1 s3", "s2 s1", "s3 s1"), ["s1 is cut off from s2 and s3"]),
        (("s1 s2", "s1 s3"), ["s1 cannot reach s2 and s3"]),
        (
            ("s1 s2", "s2 s1", "s2 s3"),
            ["s1 cannot reach s2; s2 cannot reach s1 and s3"],
        ),
        (
            ("s1 s4", "s4 s1", "s2 s3", "s3 s2"),
            ["s1 is cut off from s4; s2 is cut off from s3"],
        ),
        ((), []),
    ],
)
def test_partitions_are_described_in_words(
    ways: Sequence[str], words: list[str]
) -> None:
    """Servers on the same side are named together."""
    recording = Recording(Schedule(1))
    recording.schedule.transcript.count("partition", "*", "trouble: partition")
    for way in ways:
        sender, receiver = way.split()
        recording.blocks[sender, receiver] = [Interval(0.0)]
    assert [one.text for one in sentences(recording)] == words
