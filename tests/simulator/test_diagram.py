"""Drawing a history. ``test_figures.py`` checks whether it tells a story."""

import re
from itertools import combinations, pairwise
from typing import TYPE_CHECKING
from xml.etree.ElementTree import fromstring

import pytest

from hraftd.simulator.diagram import _CHAR_WIDTH, draw

if TYPE_CHECKING:
    from hraftd.simulator.recording import Recording

SVG = "{http://www.w3.org/2000/svg}"


@pytest.mark.medium
def test_diagram_shows_all_servers_and_messages(recording: Recording) -> None:
    """Messages are in order, lost ones have a cross, and text is escaped."""
    picture = fromstring(draw(recording, "a <command> & more", 0.0, 1e9))
    words = [one.text for one in picture.iter(f"{SVG}text")]
    assert "a <command> & more" in words
    assert {*recording.states, "c1"} <= set(words)
    titles = {one.text for one in picture.iter(f"{SVG}title")}
    for start in ("RequestVote from", "AppendEntries from", "s1, leader, from"):
        assert any(title.startswith(start) for title in titles if title), start
    sent = []
    crosses = 0
    for line in picture.iter(f"{SVG}line"):
        title = line.findtext(f"{SVG}title") or ""
        crosses += line.get("class") == "bad" and "handled never" in title
        if "sent at" in title and line.get("class") != "bad":
            [time] = re.findall(r"sent at (\S+) s", title)
            sent.append((float(time), float(line.get("y1", ""))))
    assert all(one[1] <= other[1] for one, other in pairwise(sorted(sent)))
    lost = [
        one
        for one in recording.messages
        if one.arrived is None and not one.is_under_way
    ]
    assert crosses == 2 * len(lost) > 0


def test_labels_never_overlap(recording: Recording) -> None:
    """Labels that do not fit are left out."""
    picture = fromstring(draw(recording, "x", 0.0, 1e9))
    labels = [
        (float(one.get("x", "")), float(one.get("y", "")), len(one.text or ""))
        for one in picture.iter(f"{SVG}text")
        if one.get("class") in ("", "role")
    ]
    assert len(labels) > 50
    for (x, y, length), (other_x, other_y, other) in combinations(labels, 2):
        is_beside = (
            x + length * _CHAR_WIDTH <= other_x or other_x + other * _CHAR_WIDTH <= x
        )
        assert is_beside or abs(y - other_y) > 11


def test_only_the_requested_time_range_is_drawn(recording: Recording) -> None:
    text = draw(recording, "x", 1.0, 1.5)
    times = [float(time) for time in re.findall(r"sent at (\S+) s", text)]
    assert 1.0 < max(times) <= 1.5
