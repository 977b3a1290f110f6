"""Keys that are mirrored the way APISIX mirrors its routes survive every failure."""

import json
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from itertools import cycle
from threading import Event, Thread
from traceback import format_exc
from typing import TYPE_CHECKING, Self

import pytest

from tests.integration.lifecycle import members_file, recovered
from tests.tools.etcd_json import decoded, encoded, prefix
from tests.tools.nodes import ask_leader, leader_among
from tests.tools.processes import PAUSE, until

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from tests.tools.etcd_json import Message
    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.release

ROUTES = prefix("/apisix/")


class Routes:
    """
    A thread that loads the keys, and then watches them on one node after another.

    It resumes after the last revision that it has seen, and loads the keys again only
    when a watch is cancelled for compaction. Its watches never time out, so only the
    node can tell it that something is amiss.
    """

    def __init__(self, nodes: Sequence[NodeProcess]) -> None:
        self._nodes = cycle(nodes)
        self._stopping = Event()
        self._thread = Thread(target=self._run, daemon=True)
        self._error = ""
        self._values: dict[str, str] = {}
        #: The last revision seen; ``None`` if the keys have to be loaded.
        self.revision: int | None = None
        self.loads = 0

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        """Let the thread end as soon as its node does."""
        self._stopping.set()

    def until_equal(self, **values: str) -> None:
        expected = {ROUTES["key"] + name: value for name, value in values.items()}
        until(lambda: self._error or self._values == expected, f"it has {values}")
        assert not self._error, self._error

    def _run(self) -> None:
        try:
            while not self._stopping.wait(PAUSE):
                connection = HTTPConnection("127.0.0.1", next(self._nodes).http_port)
                with closing(connection), suppress(OSError, HTTPException):
                    if self.revision is None:
                        self._load(connection)
                    if self.revision is not None:
                        self._watch(connection, self.revision + 1)
        except Exception:
            self._error = format_exc()

    def _load(self, connection: HTTPConnection) -> None:
        connection.request("POST", "/v3/kv/range", json.dumps(encoded(ROUTES)))
        response = connection.getresponse()
        content = decoded(json.loads(response.read()))
        if response.status == 200:
            self.loads += 1
            self.revision = content["header"]["revision"]
            self._values = {kv["key"]: kv["value"] for kv in content.get("kvs", ())}

    def _watch(self, connection: HTTPConnection, start: int) -> None:
        # lua-cjson writes 14 significant digits.
        fields = (
            json.dumps(encoded(ROUTES))[:-1] + f', "start_revision": {start:.14g}}}'
        )
        connection.request("POST", "/v3/watch", f'{{"create_request": {fields}}}')
        with connection.getresponse() as stream:
            assert stream.status in (200, 503), stream.read()
            while stream.status == 200 and (line := stream.readline()).endswith(b"\n"):
                result = decoded(json.loads(line))["result"]
                if result.get("canceled"):
                    assert result["compact_revision"] > start, result
                    self.revision = None
                    return
                if not result.get("created"):
                    self._apply(result)

    def _apply(self, result: Message) -> None:
        assert "events" in result, f"unexpected message: {result}"
        assert result["header"]["revision"] > self.revision, result
        self.revision = result["header"]["revision"]
        for event in result["events"]:
            if event.get("type") == "DELETE":
                self._values.pop(event["kv"]["key"])
            else:
                self._values[event["kv"]["key"]] = event["kv"]["value"]


def post(nodes: Sequence[NodeProcess], path: str, content: object) -> None:
    """Repeat a request until it succeeds."""
    until(lambda: ask_leader(nodes, "POST", path, content).status == 200, path)


def put(nodes: Sequence[NodeProcess], name: str, value: str) -> None:
    post(nodes, "/v3/kv/put", encoded({"key": ROUTES["key"] + name, "value": value}))


def test_watch_stays_current_through_a_leader_kill_a_restore_and_a_recovery(
    processes: ProcessCluster, tmp_path: Path
) -> None:
    nodes = processes.cluster(3)
    put(nodes, "a", "1")
    backup = until(
        lambda: (got := ask_leader(nodes, "GET", "/backup")).status == 200 and got.body,
        "there is a backup",
    )
    leader = leader_among(nodes)
    survivor, other = rest = [node for node in nodes if node is not leader]
    with Routes([leader, *rest]) as routes:
        routes.until_equal(a="1")
        put(nodes, "b", "1")
        routes.until_equal(a="1", b="1")

        leader.kill()
        put(rest, "a", "2")
        routes.until_equal(a="2", b="1")
        assert routes.loads == 1

        post(rest, "/restore", backup)
        routes.until_equal(a="1")
        put(rest, "c", "1")
        routes.until_equal(a="1", c="1")
        # A restore raises the revisions to the time of day, which has 13 digits or
        # more.
        assert routes.revision > 10**12

        # The recovery loses a write that the watch has reported.
        survivor.stop()
        leader.start()
        put([leader, other], "lost", "1")
        routes.until_equal(a="1", c="1", lost="1")
        leader.kill()
        other.kill()
        recovered(survivor, members_file(tmp_path, [survivor]))
        survivor.start()
        put([survivor], "c", "2")
        routes.until_equal(a="1", c="2")
        loads = routes.loads
        put([survivor], "d", "1")
        routes.until_equal(a="1", c="2", d="1")
        assert routes.loads == loads
    for node in nodes:
        assert "Traceback" not in node.log
