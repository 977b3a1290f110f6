"""The node's web page: which files are served, and to which clients."""

import json
import re

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraftd.lab.stage_files import FILES
from hraftd.node.kv.commands import Set
from tests.web import Answer, Browser, OneNode
from tests.web.streams import Stream

HTML = {"Accept": "text/html,*/*;q=0.8"}


class PageTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.browser = Browser(OneNode(self.clock).site, self.clock)

    def get(self, path: str, headers: dict[str, str]) -> Answer:
        return self.successResultOf(self.browser.start("GET", path, None, headers))

    def test_browser_gets_the_web_page_and_all_of_its_assets(self) -> None:
        """The page may load the node's own files, and all that it refers to exist."""
        page = self.get("/", HTML)
        assert (page.code, page.body[:15]) == (200, b"<!doctype html>")
        assert "default-src 'none'" in page.headers["Content-Security-Policy"]
        waiting = {f"/{path}" for path in re.findall(r'"(page/.*?)"', str(page.body))}
        assert "/page/page.js" in waiting
        seen: set[str] = set()
        while waiting:
            path = waiting.pop()
            file = self.get(path, {})
            assert file.code == 200, path
            assert file.headers["X-Content-Type-Options"] == "nosniff"
            seen.add(path)
            waiting |= {
                f"/page/{name.decode()}"
                for name in re.findall(rb'from "\./(.*?)"', file.body)
            } - seen

    def test_web_page_scripts_respect_the_line_length_limit(self) -> None:
        lines = [
            line
            for file in FILES.values()
            if file.suffix == ".js"
            for line in file.read_text("utf-8").splitlines()
        ]
        assert max(map(len, lines)) <= 120

    def test_non_browser_client_gets_404_at_the_root(self) -> None:
        assert self.get("/", {"Accept": "*/*"}).code == 404
        assert self.get("/", {}).code == 404

    def test_only_the_static_files_of_the_web_page_are_served(self) -> None:
        """In particular, the script that kills processes is not served."""
        for name in (
            "stage.js",
            "page.py",
            "..%2Fsite.py",
            "../site.py",
            "%2Fetc%2Fpasswd",
            "",
        ):
            assert self.get(f"/page/{name}", HTML).code == 404, name

    def test_unchanged_file_returns_304(self) -> None:
        for path in ("/", "/page/page.js"):
            tag = self.get(path, HTML).headers["ETag"]
            again = self.get(path, HTML | {"If-None-Match": tag})
            assert (again.code, again.body) == (304, b"")


class EventTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.node = OneNode(self.clock)

    def told(self, stream: Stream) -> list[dict[str, object]]:
        blocks = stream.text.split("\n\n")[:-1]
        return [
            json.loads(block.removeprefix("data: "))
            for block in blocks
            if block.startswith("data: ")
        ]

    def test_event_stream_sends_the_history_before_the_current_status(self) -> None:
        page = Stream(self.node.site, "/events")
        assert page.headers["Content-Type"] == "text/event-stream"
        *past, status = self.told(page)
        assert [(one["kind"], one["node"]) for one in past] == [
            ("process", "node0"),
            ("role", "node0"),
        ]
        assert past[-1]["role"] == "leader"
        assert (status["kind"], status["leader"]) == ("status", "node0")

    def test_write_rate_is_reported_every_second_while_the_web_page_is_open(
        self,
    ) -> None:
        """No timer runs while no page is open."""

        def timers() -> int:
            return sum("_report" in str(call) for call in self.clock.getDelayedCalls())

        assert timers() == 0
        page, other = (Stream(self.node.site, "/events") for _ in range(2))
        self.node.gateway.write(Set((("a", "1"), ("b", "2"))))
        self.clock.pump([0.1] * 11)
        assert self.told(page)[-1]["rates"]["writes"] == 2.0
        assert self.told(page)[-1] == self.told(other)[-1]
        page.lose()
        assert timers() == 1
        other.lose()
        assert timers() == 0

    def test_event_stream_ends_when_the_site_shuts_down(self) -> None:
        page = Stream(self.node.site, "/events")
        assert not page.is_over
        self.node.site.disconnect()
        assert page.is_over
