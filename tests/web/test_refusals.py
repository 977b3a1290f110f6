"""
Requests that are not carried out, or may not have been: one table of their answers.

The errors come from this node's server, or from the leader that it has asked. What they
mean is in :data:`hraftd.server.refusals.ERROR_MAPPINGS`.
"""

from __future__ import annotations

import json

import pytest
from attrs import evolve
from twisted.internet.error import ConnectionLost, TimeoutError
from twisted.logger import globalLogPublisher

from hraftd.errors import (
    LeadershipLost,
    LeaderUnreachable,
    NoSuchServer,
    Overloaded,
    SnapshotImpossible,
    Stopped,
    TransferFailed,
    UnreachableServer,
)
from hraftd.gateway.forwarding import OnFollower
from hraftd.interfaces import (
    AddServer,
    Applied,
    ClientRequest,
    RemoveServer,
    TransferLeadership,
)
from hraftd.kv.codec import encode_command
from hraftd.kv.commands import Delete, Set
from hraftd.raft.configuration import Configuration, MembershipConflict
from hraftd.raft.errors import (
    CannotTransfer,
    ChangeInProgress,
    NotLeader,
    TransferInProgress,
)
from hraftd.server.refusals import ERROR_MAPPINGS
from tests.web import LEADER, ME, OTHER, Answer, ScriptedServer, ask

PAIR = Set((("foo", "bar"),))
JOIN = {"id": OTHER.id, "addr": OTHER.raft, "http": OTHER.http}

#: What only a leader can do: the request, what a follower asks the leader for, and what
#: the client is told after ten seconds without an answer.
REQUESTS = [
    (
        ("POST", "/key", b'{"foo": "bar"}'),
        ClientRequest(encode_command(PAIR)),
        "no answer within 10 seconds; the write may or may not happen",
    ),
    (
        ("PUT", "/key/foo", b"bar"),
        ClientRequest(encode_command(PAIR)),
        "no answer within 10 seconds; the write may or may not happen",
    ),
    (
        ("DELETE", "/key/foo", None),
        ClientRequest(encode_command(Delete("foo"))),
        "no answer within 10 seconds; the write may or may not happen",
    ),
    (
        ("POST", "/join", json.dumps(JOIN).encode()),
        AddServer(OTHER),
        "after 10 seconds node2 is not a voter yet; it may be catching up, or waiting "
        "for the vote of a silent member; try again",
    ),
    (
        ("DELETE", "/nodes/node2", None),
        RemoveServer("node2"),
        "after 10 seconds node2 has not been removed yet, but may still be; try again",
    ),
    (
        ("POST", "/leader", b'{"id": "node1"}'),
        TransferLeadership("node1"),
        "after 10 seconds no node has taken over yet, but one still may; try again",
    ),
]

_NO_LEADER = "there is no leader at the moment; try again"
_NOT_REACHED = "this node cannot reach a leader at the moment; try again"

#: What a server refuses with, and the status and the sentence for the client.
REFUSED = [
    (NotLeader(None), 503, _NO_LEADER),
    # A client that follows would come back for ever.
    (NotLeader(ME), 503, _NO_LEADER),
    (NotLeader(LEADER), 421, "not the leader"),
    (
        LeadershipLost("x"),
        504,
        "the leader lost its leadership before this was committed; it may or may not "
        "happen",
    ),
    (Overloaded("x"), 503, "x"),
    (Stopped("x"), 503, "this node or the leader is stopping; try again"),
    (LeaderUnreachable("x"), 503, _NOT_REACHED),
    (MembershipConflict("node2 is the only voter"), 409, "node2 is the only voter"),
    (ChangeInProgress("another change"), 503, "another change"),
    (UnreachableServer("nobody is there"), 503, "nobody is there"),
    (NoSuchServer("no such member"), 404, "no such member"),
    (CannotTransfer("node2 has no vote"), 409, "node2 has no vote"),
    (TransferFailed("node1 did not take over"), 503, "node1 did not take over"),
    (TransferInProgress(), 503, "the leader is handing its leadership over; try again"),
]

#: After these a follower asks again, as nothing has happened: there will be a leader.
_ASKED_AGAIN = (NotLeader, LeaderUnreachable, Stopped)

#: With these a leader did not answer a follower. Only its answer may be lost, so it is
#: never asked again (fluree 1839).
UNANSWERED = [ConnectionLost(), TimeoutError(), RuntimeError("of any kind")]


def check(answer: Answer, code: int, sentence: str) -> None:
    content: dict[str, object] = {"error": sentence}
    if code == 504:
        content["outcome"] = "unknown"
    if code in (307, 421):
        content["leader"] = {
            "id": "node1",
            "http": "localhost:11001",
            "raft": "localhost:12001",
        }
    assert (answer.code, answer.json) == (code, content)
    assert answer.headers.get("Retry-After") == ("1" if code == 503 else None)


def test_the_table_is_complete() -> None:
    sent = {
        error for error, meaning in ERROR_MAPPINGS.items() if meaning.code is not None
    }
    assert sent <= {type(error) for error, _, _ in REFUSED}


@pytest.mark.parametrize(("error", "code", "sentence"), REFUSED)
@pytest.mark.parametrize(("sent", "wanted", "_"), REQUESTS)
def test_refused(
    sent: tuple[str, str, bytes | None],
    wanted: object,
    _: str,
    error: Exception,
    code: int,
    sentence: str,
) -> None:
    """It is the same whether this node's server refuses, or a leader that it asks."""
    check(ask(ScriptedServer(outcome=error), sent), code, sentence)
    follower = ScriptedServer(outcome=NotLeader(LEADER), leaders_outcome=error)
    method, path, body = sent
    check(ask(follower, (method, f"{path}?forward", body)), code, sentence)
    asked = [request for _, (request, *_), _ in follower.asked if request == wanted]
    assert (len(asked) > 1) == isinstance(error, _ASKED_AGAIN)


@pytest.mark.parametrize(("sent", "wanted", "too_late"), REQUESTS)
def test_unanswered(
    sent: tuple[str, str, bytes | None], wanted: object, too_late: str
) -> None:
    """Without an answer of the leader, nobody knows whether it will happen."""
    method, path, body = sent
    check(ask(ScriptedServer(), sent), 504, too_late)
    forwarded = method, f"{path}?forward", body
    for error in (None, *UNANSWERED):
        follower = ScriptedServer(outcome=NotLeader(LEADER), leaders_outcome=error)
        sentence = "the leader did not answer; it may or may not happen"
        check(ask(follower, forwarded), 504, too_late if error is None else sentence)
        asked = [request for _, (request, *_), _ in follower.asked if request == wanted]
        assert len(asked) == 1


@pytest.mark.parametrize(("sent", "_", "__"), REQUESTS)
def test_no_member(sent: tuple[str, str, bytes | None], _: object, __: str) -> None:
    """A node that was removed, or that is still to join, asks nobody."""
    server = ScriptedServer(configuration=Configuration((OTHER,)))
    method, path, body = sent
    for query in ("", "?forward", "?redirect"):
        answer = ask(server, (method, path + query, body))
        check(
            answer,
            503,
            "this node is not a member of the cluster, or no longer one; try another "
            "node",
        )
    assert not server.asked
    assert not server.proposed


def test_reads_of_no_member() -> None:
    """It tells what it knew; if it never was a member, it knows nothing."""
    server = ScriptedServer(configuration=Configuration((OTHER,)))
    for query, code in (("", 404), ("?level=weak", 503), ("?level=strong", 503)):
        assert ask(server, ("GET", f"/key/foo{query}", None)).code == code
    assert ask(server, ("GET", "/key?level=strong", None)).code == 503
    server.cluster_id = None
    for query in ("", "?level=auto"):
        assert ask(server, ("GET", f"/key/foo{query}", None)).code == 503
    assert not server.asked


@pytest.mark.parametrize(
    ("default", "query", "code"),
    [
        (OnFollower.ERROR, "", 421),
        (OnFollower.ERROR, "?redirect", 307),
        (OnFollower.ERROR, "?redirect=1", 307),
        (OnFollower.REDIRECT, "", 307),
        (OnFollower.REDIRECT, "?redirect=no", 421),
        (OnFollower.REDIRECT, "?forward", 200),
        (OnFollower.FORWARD, "", 200),
        (OnFollower.FORWARD, "?forward=no", 421),
        (OnFollower.FORWARD, "?redirect=no", 421),
        (OnFollower.FORWARD, "?redirect", 307),
    ],
)
def test_what_a_follower_does(default: OnFollower, query: str, code: int) -> None:
    """The request decides, or else what the node was told."""
    for method, path, body in (
        ("POST", "/key", b'{"foo": "bar"}'),
        ("DELETE", "/key/a%2Fb//c", None),
        ("DELETE", "/nodes/node2", None),
    ):
        server = ScriptedServer(outcome=NotLeader(LEADER), leaders_outcome=7)
        if path.startswith("/key"):
            server.leaders_outcome = Applied(7, None)
        answer = ask(server, (method, path + query, body), on_follower=default)
        assert len(server.asked) - (path == "/nodes/node2") == (code == 200)
        if code == 200:
            assert (answer.code, answer.json["index"]) == (200, 7)
            continue
        check(answer, code, "not the leader")
        location = f"http://localhost:11001{path}{query}" if code == 307 else None
        assert answer.headers.get("Location") == location


@pytest.mark.parametrize("http", ["", "läader:11000"])
def test_no_redirect_to_nowhere(http: str) -> None:
    """A leader without an HTTP address that a header can carry is only named."""
    server = ScriptedServer(outcome=NotLeader(evolve(LEADER, http=http)))
    answer = ask(server, ("DELETE", "/key/foo?redirect", None))
    assert (answer.code, answer.json["leader"]["http"]) == (421, http)


@pytest.mark.parametrize(
    ("result", "code", "sentence"),
    [
        (
            {"reused": 7},
            422,
            "the idempotency key belongs to another request, applied at index 7",
        ),
        (
            {"too_large": 1000},
            413,
            "the values that the transaction reads exceed 1000 bytes",
        ),
        *(
            (
                unknown,
                504,
                "this node does not understand the leader's answer; does it run "
                "another version? The request may have been carried out",
            )
            for unknown in ({"later": 1}, "x", 7, {"first": 1})
        ),
    ],
)
def test_results_that_refuse(result: object, code: int, sentence: str) -> None:
    """What the state machine has not carried out, or this version does not know."""
    server = ScriptedServer(outcome=Applied(42, result))
    check(ask(server, ("POST", "/key", b'{"foo": "bar"}')), code, sentence)


@pytest.mark.parametrize("level", ["weak", "lease", "linearizable", "strong", "auto"])
@pytest.mark.parametrize(
    ("error", "sentence"),
    [
        (NotLeader(None), _NOT_REACHED),
        (NotLeader(LEADER), _NOT_REACHED),
        (LeaderUnreachable("no link"), _NOT_REACHED),
        (LeadershipLost("x"), "the leader lost its leadership; try again"),
        (Overloaded("x"), "x"),
        (Stopped("x"), "this node or the leader is stopping; try again"),
        (ConnectionLost(), "the leader did not answer; try again"),
        (
            None,
            "no leader has confirmed within 10 seconds that this node is up to date",
        ),
    ],
)
def test_reads(level: str, error: Exception | None, sentence: str) -> None:
    """The outcome of a read is never unknown: it changes nothing."""
    server = ScriptedServer(outcome=error, leads=False)
    check(ask(server, ("GET", f"/key/foo?level={level}", None)), 503, sentence)


@pytest.mark.parametrize(
    ("error", "sentence"),
    [
        (SnapshotImpossible("nothing is applied yet"), "nothing is applied yet"),
        (Stopped("x"), "this node is stopping"),
        (
            None,
            (
                "the snapshot is not ready after 9 seconds and is still being "
                "taken; try again"
            ),
        ),
    ],
)
def test_snapshots(error: Exception | None, sentence: str) -> None:
    """A snapshot that cannot be taken now can be asked for again."""
    server = ScriptedServer(outcome=error)
    answer = ask(server, ("POST", "/snapshot", None), snapshot_timeout=9.0)
    check(answer, 503, sentence)


@pytest.mark.parametrize(
    ("method", "path"), [("POST", "/key"), ("PUT", "/key/a"), ("POST", "/snapshot")]
)
def test_unforeseen(method: str, path: str) -> None:
    """The traceback of a bug goes to the log, and not to the client."""
    logged: list[dict[str, object]] = []
    globalLogPublisher.addObserver(logged.append)
    try:
        body = b'{"foo": "bar"}' if path != "/snapshot" else None
        server = ScriptedServer(outcome=RuntimeError("secret"))
        answer = ask(server, (method, path, body))
    finally:
        globalLogPublisher.removeObserver(logged.append)
    check(answer, 500, "internal error; see this node's log for details")
    [failure] = [event["log_failure"] for event in logged if "log_failure" in event]
    assert str(failure.value) == "secret"
