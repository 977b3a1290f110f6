"""Writing a history as an HTML page; tests/page plays it in a browser."""

import re
from base64 import b64encode
from copy import copy
from hashlib import sha256
from typing import TYPE_CHECKING

import pytest

from hraftd.simulator.page import write_page
from tests.simulator.pages import content_of

if TYPE_CHECKING:
    from hraftd.simulator.recording import Recording


@pytest.mark.medium
def test_page_shows_the_last_log_entries_of_each_server(recording: Recording) -> None:
    events = content_of(write_page(recording, ""))["events"]
    assert events == sorted(events, key=lambda event: event["at"])
    shown = {name: {} for name in recording.cores}
    for event in events:
        if event["kind"] == "state":
            shown[event["node"]].update(event)
    for name, core in recording.cores.items():
        last = core.log.last_index
        first = max(core.log.first_index, last - 15)
        terms = [core.log.term_at(index) for index in range(first, last + 1)]
        assert (shown[name]["last"], shown[name]["tail"]) == (last, terms)


def test_text_cannot_inject_a_script_into_the_page(recording: Recording) -> None:
    page = write_page(recording, "</script><script>alert(1)</script>")
    assert content_of(page)["text"] == "</script><script>alert(1)</script>"
    [policy] = re.findall(r'Content-Security-Policy" content="(.*?)"', page)
    scripts = re.findall(r'<script type="module">(.*?)</script>', page, re.DOTALL)
    [digest] = (b64encode(sha256(one.encode()).digest()).decode() for one in scripts)
    assert f"script-src 'sha256-{digest}'" in policy
    assert not re.search(r"^(import|export) ", scripts[0], re.MULTILINE)


def test_page_has_start_and_end_events_for_partitions_and_pauses(
    recording: Recording,
) -> None:
    """Each has a start and an end. A wire is cut in both directions."""
    events = content_of(write_page(recording, ""))["events"]
    assert "wires" not in {event["kind"] for event in events}
    cut = copy(recording)
    cut.blocks = cut.blocks | {("s2", "s1"): cut.blocks["s1", "s2"]}
    events = content_of(write_page(cut, ""))["events"]
    wires = [event["state"] for event in events if event["kind"] == "wires"]
    assert wires == ["cut", "healthy"]
    third = [
        one for one in events if (one["kind"], one.get("node")) == ("process", "s3")
    ]
    assert [one["state"] for one in third] == ["up", "paused", "up"]


def test_playback_of_a_failed_schedule_starts_shortly_before_the_violation(
    recording: Recording,
) -> None:
    """It also says what the violation was."""
    failed = copy(recording)
    failed.violation, failed.violated = ValueError("two leaders"), 4.0
    content = content_of(write_page(failed, ""))
    assert content["begin"] == 2000.0
    texts = [event.get("text") for event in content["events"]]
    assert "violated: two leaders" in texts
