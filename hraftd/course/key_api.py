"""The state machine of a student's node, and its HTTP routes."""

import sys
from contextlib import suppress
from typing import Any

from klein import Klein
from msgspec import json
from twisted.internet.defer import Deferred, fail
from twisted.internet.error import CannotListenError
from twisted.internet.task import deferLater, react
from twisted.web.server import Site

from hraftd.course.judging.membership import MIN_MEMBERS
from hraftd.course.node import FOUNDERS, LOCAL, NAMES, Node
from hraftd.course.program import Program, say
from hraftd.raft.messages import Entry

#: Seconds that a client waits.
_TIMEOUT = 2
#: Seconds between requests for a change that may be ignored.
_RETRY_DELAY = 0.05


class KeyAPI:
    app = Klein()

    def __init__(self, node: Node, port: int) -> None:
        """:param port: the HTTP port of node0."""
        self._node = node
        self._port = port
        self._data: dict[str, str] = {}
        #: The clients that wait for their commands to be applied.
        self._waiting: dict[bytes, Deferred[bool]] = {}

    def apply(self, entry: Entry) -> None:
        if isinstance(entry.payload, bytes) and entry.payload.startswith(b"{"):
            for key, value in json.decode(entry.payload)["pairs"].items():
                if value is None:
                    self._data.pop(key, None)
                else:
                    self._data[key] = value
            if client := self._waiting.get(entry.payload):
                client.callback(True)

    def dump(self) -> bytes:
        return json.encode(self._data)

    def load(self, data: bytes) -> None:
        self._data = json.decode(data) if data else {}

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
        if key not in self._data:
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
        refusal = self._refuse_outsider(http) or await self._commit(http, pairs)
        return refusal or _reply(http, 200, leader=self._node.leader)

    def _refuse_outsider(self, http: Any) -> bytes | None:
        node = self._node
        if node.me in node.members:
            return None
        error = f"{node.me} is not a member; ask one that is"
        return _reply(http, 503, error=error, members=sorted(node.members))

    async def _commit(self, http: Any, pairs: object) -> bytes | None:
        """Wait until this node has applied a command, or else return a refusal."""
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
            return None
        error = "no majority in time; the write may still happen"
        if node.can_handle("remove") and not node.hears_leader:
            error += ". If this node has been removed, ask another"
        return _reply(http, 504, error=error)

    @app.route("/members", methods=["GET"])
    def members(self, http: Any) -> bytes:
        return _reply(http, 200, members=sorted(self._node.members))

    @app.route("/members/<name>", methods=["POST", "DELETE"])
    async def change_members(self, http: Any, name: str) -> bytes:
        """Add or remove a node, by asking the leader's server until it has done so."""
        node = self._node
        is_added = http.method == b"POST"
        kind = "add" if is_added else "remove"
        if not node.can_handle(kind):
            return _reply(http, 501, error="members can change only after step 8")
        if name not in NAMES:
            return _reply(http, 404, error=f"the nodes are {', '.join(NAMES)}")
        if refusal := self._refuse_outsider(http):
            return refusal
        if not node.leader:
            return _reply(http, 503, error="this node knows of no leader yet")
        if node.leader != node.me:
            port = self._port + NAMES.index(node.leader)
            http.setHeader("Location", f"http://{LOCAL}:{port}/members/{name}")
            return _reply(http, 307, error="ask the leader", leader=node.leader)
        # The opposite change may be pending, or another node may lead by now.
        if await self._commit(http, {}):
            return _reply(http, 504, error="no majority in time; try again later")
        deadline = node.reactor.seconds() + _TIMEOUT
        while (name in node.members) != is_added:
            if not is_added and len(node.members) <= MIN_MEMBERS:
                return _reply(http, 409, error=f"{MIN_MEMBERS} members must remain")
            if node.reactor.seconds() > deadline:
                error = "no majority in time; the change may still happen"
                return _reply(http, 504, error=error)
            node.handle(kind, name)
            await deferLater(node.reactor, _RETRY_DELAY)
        return self.members(http)

    def _in_time(self, result: Deferred[bool]) -> Deferred[bool]:
        return result.addTimeout(_TIMEOUT, self._node.reactor).addErrback(
            lambda _: False
        )


def _reply(http: Any, status: int, /, **fields: object) -> bytes:
    http.setResponseCode(status)
    http.setHeader("Content-Type", "application/json")
    return json.encode(fields) + b"\n"


def serve(program: Program, number: int, port: int) -> None:
    """Run a node until it is interrupted. ``port`` is the HTTP port of node0."""

    def start(reactor: Any) -> Deferred[None]:
        try:
            api = KeyAPI(node := Node(reactor, program, number, port + 1000), port)
            reactor.listenTCP(port + number, Site(api.app.resource()), interface=LOCAL)
        except (CannotListenError, OverflowError) as error:
            say(f"{error} Give all nodes another --port.\n")
            return fail(SystemExit(1))
        node.start(api)
        if node.me not in FOUNDERS and not node.can_handle("add"):
            say(f"{node.me} can join only after step 8.\n")
            return fail(SystemExit(1))
        url = f"http://{LOCAL}:{port + number}/key"
        body = (
            r'"{\"foo\": \"bar\"}"'
            if sys.platform == "win32"
            else """'{"foo": "bar"}'"""
        )
        say(f"{node.me} serves {url}. Once two nodes are running, try:\n")
        say(f"    curl -XPOST {url} -d {body}\n    curl {url}/foo\n")
        if node.me not in FOUNDERS:
            member = f"http://{LOCAL}:{port}/members/{node.me}"
            say(f"To add {node.me} to the cluster first, and later to remove it:\n")
            say(f"    curl -L -XPOST {member}\n    curl -L -XDELETE {member}\n")
        return Deferred()

    react(start)
