"""The stage, playing a simulator history from a file."""

from typing import TYPE_CHECKING, Any

import pytest

from hraftd.simulator.page import write_page
from hraftd.simulator.recording import Recording
from hraftd.simulator.schedule import Schedule

from .conftest import check_appearance, check_no_text_overlaps

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

pytestmark = pytest.mark.release


def record(file: Path, servers: int, text: str, **question: Any) -> str:
    """Write a history in which servers are killed, and return its URL."""
    recording = Recording(Schedule(4, seconds=5.0, servers=servers, only=("kill",)))
    recording.schedule.run()
    recording.finish()
    file.write_text(write_page(recording, text, **question), "utf-8")
    return file.as_uri()


def test_recording_can_be_played_paused_and_stepped_through(
    new_page: Callable[..., Any], tmp_path: Path
) -> None:
    text = "</script><img src=x onerror=alert(1)>"
    page = new_page(record(tmp_path / "history.html", 3, text))
    assert page.locator("#caption").inner_text() == text
    pace, film = page.locator("#time"), page.locator("canvas")
    begin = pace.inner_text()
    # Playback starts automatically.
    page.wait_for_function(f"document.querySelector('#time').innerText !== '{begin}'")
    page.get_by_role("button", name="Stop").press("Enter")
    film.press("Home")
    page.locator("#headline", has_text="There is no leader").wait_for()
    while "leads term" not in page.locator("#headline").inner_text():
        film.press("PageDown")
    at = pace.inner_text()
    # At busy moments, a step is shorter than the millisecond that is displayed.
    while pace.inner_text() == at:
        film.press("ArrowLeft")
    assert float(pace.inner_text().split()[0]) < float(at.split()[0])
    film.press("End")
    # At the end the cluster has recovered, and all logs are the same.
    page.locator("#headline", has_text="can lose 1 more node").wait_for()
    rows = page.locator("#logs tbody tr").all()
    assert len({row.locator("td div").all_inner_texts()[-1] for row in rows}) == 1
    assert page.locator("img").count() == 0
    assert page.locator(".live").locator("visible=true").count() == 0


#: Nodes can have long names, too.
LONG = "the-third-server-in-the-cellar"


@pytest.mark.parametrize(
    ("servers", "size"), [(3, (1280, 720)), (5, (390, 844)), (9, (1280, 720))]
)
def test_message_labels_never_overlap_anything(
    new_page: Callable[..., Any], tmp_path: Path, servers: int, size: tuple[int, int]
) -> None:
    file = tmp_path / "history.html"
    record(file, servers, "A history.")
    text = file.read_text("utf-8").replace('"s3"', f'"{LONG}"')
    # Add reasons, as real nodes do.
    text = text.replace('"words":"no"', '"words":"no","why":"my log is newer"')
    file.write_text(text, "utf-8")
    page = new_page(file.as_uri(), reduced_motion="reduce")
    page.set_viewport_size({"width": size[0], "height": size[1]})
    film, seen = page.locator("canvas"), 0
    # On a phone, the user has to scroll.
    box = film.bounding_box()
    assert size[0] < 500 or box["y"] + box["height"] <= size[1]
    film.press("Home")
    # There are hundreds of steps, and a locator would search the page again in each.
    end = page.get_by_role("button", name="End").element_handle()
    while end.evaluate("(button) => !button.disabled"):
        check_no_text_overlaps(page)
        seen += page.evaluate("document.querySelectorAll('.flights text').length")
        page.keyboard.press("PageDown")
    assert seen > 9


@pytest.mark.parametrize("servers", [3, 5, 9])
def test_layout_has_no_overlaps_with_few_or_many_servers(
    new_page: Callable[..., Any], tmp_path: Path, servers: int
) -> None:
    page = new_page(
        record(tmp_path / "history.html", servers, "A history."),
        reduced_motion="reduce",
    )
    for moment, presses in (("begin", 0), ("middle", 9)):
        for _ in range(presses):
            page.locator("canvas").press("PageDown")
        check_appearance(page, f"stage-{servers}-{moment}")


def test_quiz_reveals_the_answer_and_moves_playback_to_the_safety_violation(
    new_page: Callable[..., Any], tmp_path: Path
) -> None:
    question = {
        "choices": ["this", "that"],
        "answer": "that",
        "why": "Look.",
        "at": 900,
    }
    url = record(tmp_path / "history.html", 3, "What?", **question)
    # With reduced motion, playback stays where the answer has moved it.
    page = new_page(url, reduced_motion="reduce")
    page.get_by_role("button", name="this").click()
    page.get_by_text("You said: “this”. The answer: “that”. Look.").wait_for()
    page.locator("#time", has_text="0.9 s").wait_for()
