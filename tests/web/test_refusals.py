"""
A table of the responses to requests that fail or have an unknown outcome.

The errors come from this node's server, or from the leader that it forwarded the
request to. :data:`hraftd.server.requests.refusals.ERROR_MAPPINGS` defines their
meaning.
"""

import json

import pytest
from attrs import evolve
from twisted.internet.error import ConnectionLost
from twisted.logger import globalLogPublisher

from hraftd.common.causes import Cause
from hraftd.errors import (
    LeadershipLost,
    LeaderUnreachable,
    Overloaded,
    SnapshotImpossible,
    Stopped,
)
from hraftd.interfaces import (
    AddServer,
    Applied,
    ClientRequest,
    RemoveServer,
    TransferLeadership,
)
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Delete, Set
from hraftd.raft.configuration import Configuration
from hraftd.raft.errors import NotLeader
from hraftd.server.requests.refusals import ERROR_MAPPINGS
from tests.web import LEADER, OTHER, Answer, ScriptedServer, ask
from tests.web.refusals import NO_LEADER, NOT_REACHED, REFUSED, UNANSWERED

PAIR = Set((("foo", "bar"),))
JOIN = {"id": OTHER.id, "addr": OTHER.raft, "http": OTHER.http}

#: Leader-only operations: the HTTP request, what a follower forwards to the leader, and
#: the client's error message after ten seconds without a response.
REQUESTS = [
    (
        ("POST", "/key", b'{"foo": "bar"}'),
        ClientRequest(encode_command(PAIR)),
        "timed out after 10 seconds; the write may or may not take effect",
    ),
    (
        ("PUT", "/key/foo", b"bar"),
        ClientRequest(encode_command(PAIR)),
        "timed out after 10 seconds; the write may or may not take effect",
    ),
    (
        ("DELETE", "/key/foo", None),
        ClientRequest(encode_command(Delete("foo"))),
        "timed out after 10 seconds; the write may or may not take effect",
    ),
    (
        ("POST", "/join", json.dumps(JOIN).encode()),
        AddServer(OTHER),
        "after 10 seconds node2 is not a voter yet; it may be catching up, or waiting "
        "to replace an unresponsive voter; try again",
    ),
    (
        ("DELETE", "/nodes/node2", None),
        RemoveServer("node2"),
        "after 10 seconds node2 has not been removed yet, but the removal may still "
        "complete; try again",
    ),
    (
        ("POST", "/leader", b'{"id": "node1"}'),
        TransferLeadership("node1"),
        "after 10 seconds no node has taken over as leader yet, but the transfer may "
        "still complete; try again",
    ),
]


#: A follower retries after these errors: nothing happened, and a leader will emerge.
_ASKED_AGAIN = (NotLeader, LeaderUnreachable, Stopped)


def check(answer: Answer, status: int, code: str, sentence: str) -> None:
    content: dict[str, object] = {"error": sentence, "code": code}
    if "lost its leadership" in sentence:
        # These tests raise LeadershipLost("x").
        content["reason"] = "x"
    if status == 504:
        content["outcome"] = "unknown"
    if status in (307, 421):
        content["leader"] = {
            "id": "node1",
            "http": "localhost:11001",
            "raft": "localhost:12001",
        }
    assert (answer.code, answer.json) == (status, content)
    assert answer.headers.get("Retry-After") == ("1" if status == 503 else None)


def test_these_tests_cover_every_error_that_maps_to_an_http_status() -> None:
    sent = {
        error
        for error, meaning in ERROR_MAPPINGS.items()
        if meaning.wire_code is not None
    }
    assert sent <= {type(error) for error, *_ in REFUSED}


@pytest.mark.medium
@pytest.mark.parametrize(("error", "status", "code", "sentence"), REFUSED)
@pytest.mark.parametrize(("sent", "wanted", "_"), REQUESTS)
def test_error_response_is_the_same_whether_or_not_the_request_was_forwarded(
    sent: tuple[str, str, bytes | None],
    wanted: object,
    _: str,
    error: Exception,
    status: int,
    code: str,
    sentence: str,
) -> None:
    check(ask(ScriptedServer(outcome=error), sent), status, code, sentence)
    follower = ScriptedServer(outcome=NotLeader(LEADER), leaders_outcome=error)
    method, path, body = sent
    if status == 421:
        # The client asked the follower to find the leader.
        status, code, sentence = 503, "no_leader", NO_LEADER
    check(ask(follower, (method, f"{path}?forward", body)), status, code, sentence)
    asked = [request for _, (request, *_), _ in follower.asked if request == wanted]
    assert (len(asked) > 1) == isinstance(error, _ASKED_AGAIN)


@pytest.mark.medium
@pytest.mark.parametrize(("sent", "wanted", "too_late"), REQUESTS)
def test_outcome_is_unknown_if_the_leader_does_not_respond(
    sent: tuple[str, str, bytes | None], wanted: object, too_late: str
) -> None:
    method, path, body = sent
    check(ask(ScriptedServer(), sent), 504, "outcome_unknown", too_late)
    forwarded = method, f"{path}?forward", body
    for error in (None, *UNANSWERED):
        follower = ScriptedServer(outcome=NotLeader(LEADER), leaders_outcome=error)
        sentence = "the leader did not respond; the request may or may not take effect"
        check(
            ask(follower, forwarded),
            504,
            "outcome_unknown",
            too_late if error is None else sentence,
        )
        asked = [request for _, (request, *_), _ in follower.asked if request == wanted]
        assert len(asked) == 1


@pytest.mark.parametrize(("sent", "_", "__"), REQUESTS)
def test_non_member_refuses_requests_without_forwarding_them(
    sent: tuple[str, str, bytes | None], _: object, __: str
) -> None:
    """The node was either removed or has not joined yet."""
    server = ScriptedServer(configuration=Configuration((OTHER,)))
    method, path, body = sent
    for query in ("", "?forward", "?redirect"):
        answer = ask(server, (method, path + query, body))
        check(
            answer,
            503,
            "not_member",
            "this node is not a member of the cluster (it may have been removed); try "
            "another node",
        )
    assert not server.asked
    assert not server.proposed


def test_removed_node_serves_only_local_reads() -> None:
    """It serves its last known state; a node that never joined has none."""
    server = ScriptedServer(configuration=Configuration((OTHER,)))
    for query, code in (("", 404), ("?level=weak", 503), ("?level=strong", 503)):
        assert ask(server, ("GET", f"/key/foo{query}", None)).code == code
    assert ask(server, ("GET", "/key?level=strong", None)).code == 503
    server.cluster_id = None
    for query in ("", "?level=auto"):
        assert ask(server, ("GET", f"/key/foo{query}", None)).code == 503
    assert not server.asked


@pytest.mark.medium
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
def test_redirect_and_forward_parameters_override_the_followers_default(
    default: OnFollower, query: str, code: int
) -> None:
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
        check(answer, code, "not_leader", "not the leader")
        location = f"http://localhost:11001{path}{query}" if code == 307 else None
        assert answer.headers.get("Location") == location


@pytest.mark.parametrize("http", ["", "läader:11000"])
def test_follower_does_not_redirect_to_a_leader_without_an_http_address(
    http: str,
) -> None:
    """If the address cannot go in a header, the response only names the leader."""
    server = ScriptedServer(outcome=NotLeader(evolve(LEADER, http=http)))
    answer = ask(server, ("DELETE", "/key/foo?redirect", None))
    assert (answer.code, answer.json["leader"]["http"]) == (421, http)


@pytest.mark.parametrize(
    ("result", "status", "code", "sentence"),
    [
        (
            {"reused": 7},
            422,
            "idempotency_key_reused",
            "the idempotency key was already used for a different request, "
            "applied at index 7",
        ),
        (
            {"too_large": 1000},
            413,
            "result_too_large",
            "the values read by the transaction exceed 1000 bytes",
        ),
        *(
            (
                unknown,
                504,
                "outcome_unknown",
                "cannot decode the leader's response (the leader may be running a "
                "different version); the request may have been carried out",
            )
            for unknown in ({"later": 1}, "x", 7, {"first": 1})
        ),
    ],
)
def test_state_machine_rejection_or_unknown_result_becomes_an_http_error(
    result: object, status: int, code: str, sentence: str
) -> None:
    """Either the state machine refused, or the result is from another version."""
    server = ScriptedServer(outcome=Applied(42, result))
    check(ask(server, ("POST", "/key", b'{"foo": "bar"}')), status, code, sentence)


@pytest.mark.medium
@pytest.mark.parametrize("level", ["weak", "lease", "linearizable", "strong", "auto"])
@pytest.mark.parametrize(
    ("error", "code", "sentence"),
    [
        (NotLeader(None), "no_leader", NOT_REACHED),
        (NotLeader(LEADER), "no_leader", NOT_REACHED),
        (LeaderUnreachable("no link"), "no_leader", NOT_REACHED),
        (LeadershipLost("x"), "no_leader", "the leader lost its leadership; try again"),
        (
            Overloaded("too many reads", Cause.OVERLOADED),
            "overloaded",
            "too many reads",
        ),
        (Stopped("x"), "stopping", "this node or the leader is stopping; try again"),
        (ConnectionLost(), "no_leader", "the leader did not respond; try again"),
        (
            None,
            "no_leader",
            "timed out after 10 seconds waiting for a leader to confirm that this "
            "node is up to date",
        ),
    ],
)
def test_failed_read_gets_503_instead_of_an_unknown_outcome_error(
    level: str, error: Exception | None, code: str, sentence: str
) -> None:
    """A read changes nothing, so its outcome is always known."""
    server = ScriptedServer(outcome=error, leads=False)
    check(ask(server, ("GET", f"/key/foo?level={level}", None)), 503, code, sentence)


@pytest.mark.parametrize(
    ("error", "code", "sentence"),
    [
        (
            SnapshotImpossible("nothing is applied yet"),
            "not_ready",
            "nothing is applied yet",
        ),
        (Stopped("x"), "stopping", "this node is stopping"),
        (
            None,
            "not_ready",
            ("the snapshot is still in progress after 9 seconds; try again"),
        ),
    ],
)
def test_snapshot_that_cannot_be_taken_now_is_a_retryable_error(
    error: Exception | None, code: str, sentence: str
) -> None:
    server = ScriptedServer(outcome=error)
    answer = ask(server, ("POST", "/snapshot", None), snapshot_timeout=9.0)
    check(answer, 503, code, sentence)


@pytest.mark.parametrize(
    ("method", "path"), [("POST", "/key"), ("PUT", "/key/a"), ("POST", "/snapshot")]
)
def test_traceback_of_a_bug_is_logged_but_not_sent_to_the_client(
    method: str, path: str
) -> None:
    logged: list[dict[str, object]] = []
    globalLogPublisher.addObserver(logged.append)
    try:
        body = b'{"foo": "bar"}' if path != "/snapshot" else None
        server = ScriptedServer(outcome=RuntimeError("secret"))
        answer = ask(server, (method, path, body))
    finally:
        globalLogPublisher.removeObserver(logged.append)
    check(
        answer, 500, "internal_error", "internal error; see this node's log for details"
    )
    [failure] = [event["log_failure"] for event in logged if "log_failure" in event]
    assert str(failure.value) == "secret"
