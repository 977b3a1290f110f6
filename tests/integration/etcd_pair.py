"""Sends the same requests to etcd and to hraftd, and compares the responses."""

import json
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from typing import TYPE_CHECKING, Any

from attrs import define, field, frozen

from tests.tools.nodes import Connection
from tests.tools.processes import DEADLINE

from .etcd_requests import Revision, SortTarget, spell

if TYPE_CHECKING:
    from http.client import HTTPResponse
    from random import Random

    from .etcd_requests import Fields

_SORTED_BY = {
    SortTarget.VERSION: "version",
    SortTarget.CREATE: "create_revision",
    SortTarget.MOD: "mod_revision",
    SortTarget.VALUE: "value",
}

#: The header fields that are expected to differ between the servers.
_IDENTITIES = ("cluster_id", "member_id", "raft_term")

#: Seconds that a lease may have lost since it was granted; more than a test takes.
_LEASE_AGE = 600


@define
class RevisionMap:
    """The mapping between hraftd's indexes and etcd's revisions."""

    #: For etcd's revisions from 1 on, the index at which hraftd reached that state.
    _indexes: list[int] = field(factory=lambda: [1])

    @property
    def current(self) -> int:
        return len(self._indexes)

    def record(self, revision: int, index: int) -> None:
        """Record the revisions in the headers of the two answers to a request."""
        if revision > self.current:
            assert revision == self.current + 1
            assert index > self._indexes[-1], "a write has no revision of its own"
            self._indexes.append(index)

    def for_etcd(self, revision: Revision) -> int:
        return revision.number + revision.offset

    def for_hraftd(self, revision: Revision) -> int:
        return self._indexes[revision.number - 1] + revision.offset

    def translate(self, name: str, value: Any) -> Any:
        """Return a field of hraftd's answer with etcd's revisions."""
        if isinstance(value, dict):
            return {each: self.translate(each, value[each]) for each in value}
        if isinstance(value, list):
            return [self.translate(name, each) for each in value]
        if not name.endswith(("revision", "rev")):
            return value
        assert isinstance(value, str)
        if int(value) not in self._indexes:
            return f"index {value}, at which no key has changed"
        return str(self._indexes.index(int(value)) + 1)


@frozen
class Watch:
    """The same watch at both servers."""

    fields: Fields
    at_etcd: HTTPResponse
    at_hraftd: HTTPResponse
    connections: ExitStack


class Pair:
    """A client of both servers, which have the same keys and no other clients."""

    def __init__(self, etcd_port: int, hraftd_port: int, random: Random) -> None:
        self.ports = etcd_port, hraftd_port
        self._random = random
        self._exits = ExitStack()
        self.etcd, self.hraftd = (
            self._exits.enter_context(closing(Connection(port))) for port in self.ports
        )
        self.revisions = RevisionMap()
        #: Whether etcd has the newer JSON gateway, as in Debian's build of 3.5. It is
        #: recognised by its errors, which have only a ``message``.
        refusal = self.etcd.ask("POST", "/v3/kv/range", {}).content
        self.has_new_gateway = "error" not in refusal

    def close(self) -> None:
        self._exits.close()

    def _bodies(self, fields: Fields) -> tuple[bytes, bytes]:
        """Return a request for etcd and for hraftd, in the same spelling."""
        document = spell(fields, self._random)
        for_etcd = json.dumps(document, default=self.revisions.for_etcd).encode()
        if self.has_new_gateway:
            # It refuses line breaks in base64.
            for_etcd = for_etcd.replace(rb"\n", b"").replace(rb"\r", b"")
        return (
            for_etcd,
            json.dumps(document, default=self.revisions.for_hraftd).encode(),
        )

    def compare(self, path: str, fields: Fields) -> Fields:
        """Assert that both servers answer a request alike; return etcd's answer."""
        for_etcd, for_hraftd = self._bodies(fields)
        theirs = self.etcd.ask("POST", f"/v3/{path}", for_etcd)
        ours = self.hraftd.ask("POST", f"/v3/{path}", for_hraftd)
        context = f"{path} {for_etcd!r}\netcd: {theirs.body!r}\nhraftd: {ours.body!r}"
        status = 400 if self.has_new_gateway and ours.status == 412 else ours.status
        assert status == theirs.status, context
        expected, actual = theirs.content, ours.content
        if theirs.status == 200:
            self.revisions.record(_revision_in(expected), _revision_in(actual))
        actual = self.revisions.translate("", actual)
        assert _normalised(fields, actual) == _normalised(fields, expected), context
        answer: Fields = theirs.content
        return answer

    def watch(self, fields: Fields) -> Watch:
        """Begin a watch at both servers, and compare their confirmations."""
        connections = self._exits.enter_context(ExitStack())
        streams = []
        bodies = self._bodies({"create_request": fields})
        for port, body in zip(self.ports, bodies, strict=True):
            connection = HTTPConnection("127.0.0.1", port, timeout=DEADLINE)
            connections.callback(connection.close)
            connection.request("POST", "/v3/watch", body)
            streams.append(connections.enter_context(connection.getresponse()))
        expected, actual = (json.loads(stream.readline()) for stream in streams)
        actual = self.revisions.translate("", actual)
        assert _normalised({}, actual) == _normalised({}, expected), bodies
        return Watch(fields, *streams, connections)

    def compare_cancellation(self, watch: Watch) -> None:
        """End a watch; assert that both servers cancel it for the same compaction."""
        with watch.connections:
            expected = json.loads(watch.at_etcd.readline())["result"]
            actual = json.loads(watch.at_hraftd.readline())["result"]
        # etcd leaves the revision out of this header.
        del expected["header"], actual["header"]
        assert expected["canceled"]
        assert self.revisions.translate("", actual) == expected, watch.fields

    def compare_events(self, watch: Watch) -> int:
        """End a watch; assert that its events were the same, and return how many."""
        # Whatever it filters, one of these two writes is its last event.
        key = watch.fields["key"] or b"\0"
        self.compare("kv/put", {"key": key, "value": b"the end"})
        put_at = self.revisions.current
        self.compare("kv/deleterange", {"key": key})
        filters = {each.name for each in watch.fields.get("filters", ())}
        last = put_at if "NODELETE" in filters else self.revisions.current
        with watch.connections:
            expected = self._events(watch.at_etcd, last, is_hraftd=False)
            actual = self._events(watch.at_hraftd, last, is_hraftd=True)
        assert actual == expected, watch.fields
        return len(expected)

    def _events(self, stream: HTTPResponse, last: int, is_hraftd: bool) -> list[Fields]:
        """Read events up to a revision. etcd may send several revisions at once."""
        events: list[Fields] = []
        seen = 0
        while seen < last:
            result = json.loads(stream.readline())["result"]
            if is_hraftd:
                result = self.revisions.translate("", result)
            assert set(result) <= {"header", "events"}, result
            if news := result.get("events"):
                assert int(news[0]["kv"]["mod_revision"]) > seen, "a revision is split"
                seen = int(news[-1]["kv"]["mod_revision"])
                events += news
            else:
                # A progress notification says that all events up to it were sent.
                seen = int(result["header"]["revision"])
        return events


def _revision_in(answer: Fields) -> int:
    return int(answer.get("result", answer)["header"]["revision"])


def _normalised(request: Fields, answer: Fields) -> Fields:
    """Return a response without ids, times or any order that etcd leaves open."""
    answer = dict(answer)
    if "message" in answer:
        # The newer gateway omits this copy of the message.
        answer.setdefault("error", answer["message"])
    if "result" in answer:
        answer["result"] = _normalised(request, answer["result"])
    if "header" in answer:
        answer["header"] = {
            name: "any" if name in _IDENTITIES else value
            for name, value in answer["header"].items()
        }
    if "grantedTTL" in answer:
        age = int(answer["grantedTTL"]) - int(answer["TTL"])
        answer["TTL"] = 0 <= age < _LEASE_AGE or answer["TTL"]
    for unordered in {"keys", "leases"} & set(answer):
        answer[unordered] = sorted(answer[unordered], key=str)
    if "kvs" in answer and request.get("sort_target") in _SORTED_BY:
        answer["kvs"] = _without_ties(answer, _SORTED_BY[request["sort_target"]])
    if "responses" in answer:
        branch = request.get("success" if answer.get("succeeded") else "failure", [])
        answer["responses"] = [
            {
                name: _normalised(*operation.values(), response[name])
                for name in response
            }
            for operation, response in zip(branch, answer["responses"], strict=True)
        ]
    return answer


def _without_ties(answer: Fields, target: str) -> Fields:
    """Return what is certain about sorted keys, since etcd's sort is not stable."""
    found = answer["kvs"]
    order = [each.get(target) for each in found]
    if answer.get("more"):
        # The limit may have cut through the last group of equal keys.
        found = [each for each in found if each.get(target) != order[-1]]
    return {"order": order, "keys": {each["key"]: each for each in found}}
