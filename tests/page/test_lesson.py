"""A long lesson in the laboratory, made of synthetic events."""

import re
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread
from typing import TYPE_CHECKING, Any

import pytest

from hraftd.lab.session import MAX_STATUS_BYTES, MAX_TRAFFIC_BYTES, Session
from hraftd.lab.stage_files import FILES, as_one_file
from hraftd.node.web.page_files import KINDS
from tests.lab.lessons import NAMES, TERM_LENGTH, decode, lesson
from tests.simulator.pages import content_of

from .conftest import check_appearance

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

pytestmark = pytest.mark.release

MINUTES = 90
WRITES = 10_000


class Handler(BaseHTTPRequestHandler):
    """Serves the stage, with the server's ``stream`` as its events."""

    server: Any

    def do_GET(self) -> None:
        name = self.path.rpartition("/")[2] or "stage.html"
        if name in FILES:
            kind, body = KINDS[FILES[name].suffix], FILES[name].read_bytes()
        else:
            kind = b"text/plain"
            body = as_one_file(None).encode() if name == "save" else self.server.stream
        self.send_response(200)
        self.send_header("Content-Type", kind.decode())
        self.end_headers()
        self.wfile.write(body)
        while name == "events" and body and not self.server.has_stopped.wait(1):
            self.wfile.write(b": alive\n\n")

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def server() -> Iterator[Any]:
    """Serve over a socket, since the browser's driver is too slow for 20 MB."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.stream = b""
        server.has_stopped = Event()
        Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.has_stopped.set()
        server.shutdown()


def check_replay(page: Any) -> None:
    """Check the leader, the links and the logs throughout the lesson."""
    page.locator("#omissions", has_text="some messages are left out").wait_for()
    for position in (0.001, 0.26, 0.51, 0.76, 0.999):
        page.get_by_label("Position in the session").fill(str(position))
        term = 1 + int(position * MINUTES * 60_000) // TERM_LENGTH
        assert f"{NAMES[(term - 1) % 4]} leads term {term}." in page.inner_text("h1")
        assert page.locator("#ring .cut").count() == 4
        rows = page.locator("#logs tbody tr")
        newest = rows.first.locator("div").last.get_attribute("title")
        [index] = re.findall(r"^entry (\d+)", newest)
        # The logs are at most ten seconds out of date.
        assert abs(int(index) - position * WRITES) < WRITES / MINUTES / 6
        # The node that was cut off at the start still shows its log.
        assert rows.last.locator("div").count() == 1


def test_long_lesson_replays_from_its_start_live_after_a_reload_and_from_a_file(
    new_page: Callable[..., Any], server: Any, tmp_path: Path
) -> None:
    session = Session(1.8e12)
    followed = bytearray()
    for event in lesson(MINUTES, WRITES):
        update = session.add(event)
        if followed:
            followed += update
        elif event["at"] > (MINUTES - 10) * 60_000:
            # The page is open for the last ten minutes, and then reloaded.
            followed += session.replay()
    assert followed.count(b'"thinned"') > 1
    whole = session.replay()
    assert len(whole) < MAX_STATUS_BYTES + MAX_TRAFFIC_BYTES

    page = new_page(f"http://127.0.0.1:{server.server_port}/")
    file = tmp_path / "raft.html"
    for stream in (bytes(followed), whole):
        server.has_stopped.clear()
        server.stream = stream
        page.reload()
        page.locator("#caption", has_text="1 of 11.").wait_for()
        # The laboratory stops, and saving still works.
        server.stream = b""
        server.has_stopped.set()
        page.locator("#error", has_text="not responding").wait_for()
        check_replay(page)
        with page.expect_download() as download:
            page.get_by_role("button", name="Save", exact=True).click()
        download.value.save_as(file)
        assert content_of(file.read_text("utf-8"))["events"] == decode(whole)[:-2]
    page.close()
    saved = new_page(file.as_uri(), reduced_motion="reduce")
    check_replay(saved)
    check_appearance(saved, "stage-lesson")
