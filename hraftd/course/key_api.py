"""The state machine of a student's node, and its HTTP routes."""

import sys
from contextlib import suppress
from typing import Any

from klein import Klein
from msgspec import json
from twisted.internet.defer import Deferred, fail
from twisted.internet.error import CannotListenError
from twisted.internet.task import react
from twisted.web.server import Site

from hraftd.course.node import LOCAL, Node
from hraftd.course.program import Program, say
from hraftd.raft.messages import Entry


class KeyAPI:
    app = Klein()

    def __init__(self, node: Node) -> None:
        self._node = node
        #: A deleted key has the value ``None``.
        self._data: dict[str, str | None] = {}
        #: The clients that wait for their commands to be applied.
        self._waiting: dict[bytes, Deferred[bool]] = {}

    def apply(self, entry: Entry) -> None:
        if isinstance(entry.payload, bytes) and entry.payload.startswith(b"{"):
            self._data |= json.decode(entry.payload)["pairs"]
            if client := self._waiting.get(entry.payload):
                client.callback(True)

    @app.route("/key/<path:key>", methods=["GET"])
    async def get(self, http: Any, key: str) -> bytes:
        if http.args.get(b"level") == [b"linearizable"]:
            ready = Deferred[bool]()
            self._node.handle(
                "read", lambda: None if ready.called else ready.callback(True)
            )
            if not await self._in_time(ready):
                error = "only a leader with a majority can read"
                return _reply(http, 503, error=error, leader=self._node.leader)
        if self._data.get(key) is None:
            return _reply(http, 404, error="there is no such key")
        return _reply(http, 200, **{key: self._data[key]})

    @app.route("/key", methods=["POST"])
    def set(self, http: Any) -> Any:
        with suppress(ValueError):
            return self._write(
                http, json.decode(http.content.read(), type=dict[str, str])
            )
        return _reply(http, 400, error="the body must be a JSON object of strings")

    @app.route("/key/<path:key>", methods=["DELETE"])
    def delete(self, http: Any, key: str) -> Any:
        return self._write(http, {key: None})

    async def _write(self, http: Any, pairs: object) -> bytes:
        node = self._node
        command = json.encode({"id": node.random.random(), "pairs": pairs})
        applied = self._waiting[command] = Deferred[bool]()
        if node.leader == node.me:
            node.reactor.callLater(0, node.handle, "command", command)
        elif node.leader:
            node.call(node.leader, "command", command)
        is_applied = await self._in_time(applied)
        del self._waiting[command]
        if is_applied:
            return _reply(http, 200, leader=node.leader)
        return _reply(
            http, 504, error="no majority in time; the write may still happen"
        )

    def _in_time(self, result: Deferred[bool]) -> Deferred[bool]:
        return result.addTimeout(2, self._node.reactor).addErrback(lambda _: False)


def _reply(http: Any, status: int, /, **fields: object) -> bytes:
    http.setResponseCode(status)
    http.setHeader("Content-Type", "application/json")
    return json.encode(fields) + b"\n"


def serve(program: Program, number: int, port: int) -> None:
    """Run a node until it is interrupted. ``port`` is the HTTP port of node0."""

    def start(reactor: Any) -> Deferred[None]:
        try:
            api = KeyAPI(node := Node(reactor, program, number, port + 1000))
            reactor.listenTCP(port + number, Site(api.app.resource()), interface=LOCAL)
        except (CannotListenError, OverflowError) as error:
            say(f"{error} Give all three nodes another --port.\n")
            return fail(SystemExit(1))
        node.start(api.apply)
        url = f"http://{LOCAL}:{port + number}/key"
        body = (
            r'"{\"foo\": \"bar\"}"'
            if sys.platform == "win32"
            else """'{"foo": "bar"}'"""
        )
        say(f"{node.me} serves {url}. Once two nodes are running, try:\n")
        say(f"    curl -XPOST {url} -d {body}\n    curl {url}/foo\n")
        return Deferred()

    react(start)
