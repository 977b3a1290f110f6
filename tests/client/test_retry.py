"""How the client handles nodes that are down, are not the leader, or do not respond."""

import gzip
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import CancelledError

from hraftd.client import (
    Compacted,
    Deleted,
    HraftdError,
    OutcomeUnknown,
    Page,
    PreconditionFailed,
    Refused,
    Unavailable,
    VersionedValue,
)
from hraftd.client.keys import OUTAGE_ADVICE
from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.transport.connections import Connections, ResponseLost
from tests.client import (
    HEAD,
    LOST,
    SILENT,
    UNSURE,
    A,
    B,
    C,
    FakeResponse,
    World,
    busy,
    chunk,
    done,
    found,
    led_by,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.client import Client

pytestmark = pytest.mark.usefixtures("both_transports")

MISSING = {"error": "no such key", "code": "key_not_found"}


def write(client: Client) -> Any:
    return client.set("k", "v")


def read(client: Client) -> Any:
    return client.get("k")


def remove(client: Client) -> Any:
    return client.remove("node3")


STATUS = Request(RequestKind.LOCAL, "GET", "/status")
NO_LEADER = FakeResponse(503, {"error": "there is no leader", "code": "no_leader"})
TOO_LARGE = FakeResponse(413, {"error": "too large"})
CONDITION_FAILED = FakeResponse(412, {"error": "not met", "value": "w", "index": 8})


@pytest.mark.medium
@pytest.mark.parametrize(
    ("request_", "nodes", "outcome", "asked"),
    [
        # A node that is down is skipped.
        (write, {B: [done(7)]}, 7, [B]),
        # A redirect to the leader is followed, even to an address that was not
        # configured.
        (write, {A: [led_by(C)], C: [done(3)]}, 3, [A, C]),
        (write, {A: [FakeResponse(307, led_by(C).content)], C: [done(3)]}, 3, [A, C]),
        # A node without a leader is no reason to wait: another node may know the
        # leader.
        (write, {A: [busy(5)], B: [done(2)]}, 2, [A, B]),
        # The outcome is unknown, so the write is retried with the same idempotency key.
        (write, {A: [LOST], B: [done(4)]}, 4, [A, B]),
        (write, {A: [UNSURE], B: [done(4)]}, 4, [A, B]),
        (
            write,
            {A: [FakeResponse(500, {"error": "a fault"})], B: [done(4)]},
            4,
            [A, B],
        ),
        # No later response turns an unknown outcome into a failure, except a failed
        # precondition: all nodes give the same result for an idempotency key.
        (write, {A: [LOST, SILENT]}, OutcomeUnknown, None),
        (write, {A: [LOST, busy(1)]}, OutcomeUnknown, None),
        (write, {A: [LOST, TOO_LARGE]}, OutcomeUnknown, [A, A]),
        (write, {A: [LOST, CONDITION_FAILED]}, PreconditionFailed, [A, A]),
        # A refusal is final.
        (write, {A: [TOO_LARGE], B: [done(1)]}, Refused, [A]),
        # A membership change has no idempotency key, so it is retried only if it was
        # not sent.
        (remove, {A: [led_by(C)], B: [done(12)]}, 12, [A, B]),
        (remove, {A: [LOST], B: [done(12)]}, OutcomeUnknown, [A]),
        # A response that is not from hraftd is not trusted. A 200 could mean anything.
        (
            read,
            {A: [FakeResponse(404, MISSING)]},
            None,
            [A],
        ),
        (read, {A: [FakeResponse(404, b"<html>")]}, Unavailable, None),
        (read, {A: [FakeResponse(302, b"elsewhere")]}, Unavailable, None),
        (read, {A: [FakeResponse(200, b"<html>")]}, Unavailable, None),
        (read, {A: [FakeResponse(200, b"[" * 100_000)]}, Unavailable, None),
        (read, {A: [FakeResponse(200, {"k": "v"})]}, Unavailable, None),
        (read, {A: [FakeResponse(200, {"k": 1}, {"ETag": '"1"'})]}, Unavailable, None),
        (write, {A: [FakeResponse(200, {})]}, OutcomeUnknown, None),
    ],
)
def test_node_responses_determine_whether_a_request_succeeds_fails_or_is_retried(
    request_: Callable[[Client], Any],
    nodes: dict[str, list[Any]],
    outcome: Any,
    asked: list[str] | None,
) -> None:
    """
    The client knows A and B. Each listed node follows its script and then repeats the
    last step; the other nodes are down. The node that succeeds is tried first from then
    on.
    """
    world = World(A, B, timeout=1.0)
    world.network.sites.clear()
    for address, (*script, last) in nodes.items():
        world.network.sites[address] = world[address]
        world[address].script.extend(script)
        world[address].otherwise = last
    if isinstance(outcome, type):
        with pytest.raises(outcome):
            world.result_of(request_(world.client), 1.1)
    else:
        assert world.result_of(request_(world.client), 0.5) == outcome
    assert len({one.token for one in world.asked}) == 1
    assert (world.asked[0].token is not None) == (request_ is write)
    if asked is not None:
        assert sorted(one.address for one in world.asked) == asked
    if not isinstance(outcome, type):
        for node in world.nodes.values():
            node.asked.clear()
        assert world.result_of(request_(world.client), 0.1) == outcome
        assert [one.address for one in world.asked] == asked[-1:]


def test_client_waits_for_nodes_to_start_unless_wait_for_nodes_is_false() -> None:
    world = World(A, B)
    del world.network.sites[A], world.network.sites[B]
    patient = world.client.set("k", "v")
    hasty = world.new_client((A, B), wait_for_nodes=False).set("k", "v")
    world.pass_time(1.0)
    assert not patient.called
    assert hasty.result.check(Unavailable)
    assert (
        str(hasty.result.value) == f"{A}: connection refused; {B}: connection refused"
    )
    hasty.addErrback(lambda _: None)
    world.network.sites[B] = world[B]
    world[B].otherwise = done(4)
    world.pass_time(2.0)
    assert patient.result == 4


def test_client_retries_until_a_dead_leader_is_replaced() -> None:
    """
    While the followers name a dead leader, the client retries with backoff. It then
    finds the new leader that they name.
    """
    world = World(A, B)
    world[A].otherwise = world[B].otherwise = led_by(C)
    writing = world.client.set("k", "v")
    world.pass_time(2.0)
    assert not writing.called
    # The nodes are not flooded: each round tries both, plus one request to forward.
    assert 6 < len(world.asked) < 80
    world[A].otherwise = led_by(B)
    world[B].otherwise = done(9)
    assert world.result_of(writing, 2.0) == 9


def test_request_is_forwarded_if_the_client_cannot_reach_the_leader_directly() -> None:
    """
    If the client cannot reach the leader's address, for example behind a port mapping,
    it asks the node that named the leader to forward the request.
    """
    world = World(A)
    world[A].otherwise = lambda asked: (
        done(5) if "forward=true" in asked.target else led_by("inside:11000")
    )
    assert world.result_of(world.client.set("k", "v", ttl=2), 0.2) == 5
    last = world.asked[-1]
    assert last.target == "/key/k?ttl=2&forward=true"
    assert len({asked.token for asked in world.asked}) == 1
    # An address that is known to be unreachable is no longer tried first.
    assert world.client._session.endpoints.route(by_leader=True)[0] == A


def test_retry_after_header_is_honoured() -> None:
    world = World(A)
    world[A].script.extend([busy(3), done(1)])
    writing = world.client.set("k", "v")
    world.pass_time(2.9)
    assert len(world.asked) == 1
    assert world.result_of(writing, 0.3) == 1


def test_unavailable_is_raised_at_the_timeout_and_lists_each_nodes_error() -> None:
    world = World(A, B, timeout=4.0)
    del world.network.sites[A]
    world[B].otherwise = busy(2)
    with pytest.raises(Unavailable) as raised:
        world.result_of(world.client.set("k", "v"), 4.1)
    assert "localhost:11000: connection refused" in str(raised.value)
    assert "localhost:11001: there is no leader" in str(raised.value)
    assert raised.value.retry_after == 2


@pytest.mark.parametrize("writes", [True, False])
def test_client_skips_an_unresponsive_node_after_one_second(writes: bool) -> None:
    """A write is retried with the same idempotency key."""
    world = World(A, B, C)
    world[B].otherwise = done(4) if writes else found("k", "v", 4)
    client = world.client
    asking = client.set("k", "v") if writes else client.get("k")
    world.pass_time(0.9)
    assert not asking.called
    assert world.result_of(asking, 0.2) == (4 if writes else VersionedValue("v", 4))
    first, second = world.asked
    assert (first.address, second.address) == (A, B)
    assert (first.token == second.token is not None) == writes


def test_attempt_timeout_grows_with_request_size_and_after_each_timeout() -> None:
    world = World(A, B, C)
    writing = world.client.set("k", "v" * (1 << 20))
    for seconds, asked in ((1.9, 1), (0.2, 2), (2.8, 2), (0.2, 3)):
        world.pass_time(seconds)
        assert len(world.asked) == asked
    writing.addErrback(lambda _: None).cancel()


@pytest.mark.medium
def test_write_with_an_unknown_outcome_is_not_retried_forever() -> None:
    """
    The cluster eventually forgets idempotency keys, so the outcome stays unknown
    however long the timeout is.
    """
    world = World(A, timeout=300.0)
    world[A].otherwise = LOST
    began = world.clock.seconds()
    with pytest.raises(OutcomeUnknown, match="stopped retrying"):
        world.result_of(world.client.set("k", "v"), 20.0)
    assert 10 < world.clock.seconds() - began < 12


def test_client_uses_the_new_leader_after_a_transfer() -> None:
    """The node that responded is no longer the leader."""
    world = World(A, B)
    leader = {"id": "x", "http": B, "raft": "localhost:12001"}
    world[A].otherwise = FakeResponse(200, {"leader": leader, "term": 3})
    world[B].otherwise = done(1)
    assert world.result_of(world.client.transfer()).http == B
    assert world.result_of(world.client.set("k", "v"), 0.1) == 1
    assert [asked.address for asked in world.asked] == [A, B]


@pytest.mark.parametrize("answer", [SILENT, busy(5)])
def test_cancelling_stops_retries_and_closes_the_connection(answer: Any) -> None:
    """It takes effect immediately, both during an attempt and between rounds."""
    world = World(A)
    world[A].otherwise = answer
    writing = world.client.set("k", "v")
    world.pass_time(0.2)
    writing.cancel()
    with pytest.raises(CancelledError):
        world.result_of(writing, 0.01)
    world.pass_time(40.0)
    assert len(world.asked) == 1
    assert not world[A].open
    assert not world.clock.getDelayedCalls()


def test_transport_does_not_retry_requests_by_itself() -> None:
    """
    When a pooled connection breaks, the client decides which node to try next (jetcd
    0.8.2: requests were retried by the layer below).
    """
    world = World(A, B)
    world[A].script.extend([found("k", "v", 1), LOST])
    world[A].otherwise = world[B].otherwise = found("k", "v", 2)
    world.result_of(world.client.get("k"))
    assert world.result_of(world.client.get("k"), 0.1) == VersionedValue("v", 2)
    assert [asked.address for asked in world.asked] == [A, A, B]


@pytest.mark.parametrize(
    ("says", "error", "reason"),
    [
        (b"SSH-2.0-OpenSSH_9.6\r\n", Unavailable, "it sent 'SSH-2.0-OpenSSH_9.6'"),
        (
            LOST,
            OutcomeUnknown,
            "may be a node.s Raft port, or may require HTTPS",
        ),
    ],
)
def test_error_gives_a_hint_if_the_port_does_not_speak_http(
    says: Any, error: type[Exception], reason: str
) -> None:
    """If that server has responded, it has certainly not applied a write."""
    world = World(A, wait_for_nodes=False)
    world[A].otherwise = says
    with pytest.raises(error, match=reason):
        world.result_of(world.client.set("k", "v"), 1.0)


def test_response_without_content_length_is_accepted_up_to_the_size_limit() -> None:
    """
    A proxy may omit the length and close the connection instead. An oversized response
    is not read to its end.
    """
    world = World(A)
    world[A].otherwise = b'HTTP/1.0 200 OK\r\n\r\n{"a": 1}'
    asked = world.client.status()
    world.pass_time()
    world[A].open[-1].say(LOST)
    assert world.result_of(asked) == {"a": 1}
    agent = world.network.agent if world.transport == "treq" else None
    connections = Connections(world.network.reactor, agent, max_answer_bytes=7)
    with pytest.raises(ResponseLost, match="too long"):
        world.result_of(connections.ask(A, STATUS, 5.0))


INDEX = b'{"index": 7}'


@pytest.mark.parametrize(
    "response",
    [
        HEAD + chunk(INDEX[:5]) + chunk(INDEX[5:]) + chunk(b""),
        b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + done(7).encode(),
        FakeResponse(200, INDEX, {"Connection": "close"}),
        FakeResponse(200, gzip.compress(INDEX), {"Content-Encoding": "gzip"}),
        done(7).encode().replace(b"\r\n", b"\n"),
    ],
    ids=["chunked", "1xx", "close", "gzip", "bare line feeds"],
)
def test_client_accepts_chunked_gzipped_and_other_proxied_responses(
    response: FakeResponse | bytes,
) -> None:
    world = World(A)
    world[A].otherwise = response
    for _ in range(2):
        assert world.result_of(world.client.set("k", "v")) == 7
    assert len(world.asked) == 2


def test_slow_response_body_is_allowed_the_full_request_timeout() -> None:
    """Only the head has to arrive within a second. A body that never ends times out."""
    world = World(A, timeout=5.0)
    world[A].otherwise = HEAD
    writing = world.client.set("k", "v")
    for _ in range(4):
        world.pass_time(1.0)
        world[A].open[0].say(chunk(b" "))
    with pytest.raises(OutcomeUnknown, match="no response within 5 seconds"):
        world.result_of(writing, 1.1)
    assert len(world.asked) == 1


def test_ipv6_and_international_hosts_and_keys_are_encoded() -> None:
    """The client does not ask for compressed responses."""
    for address, host in (
        ("[::1]:11000", "[::1]"),
        ("my_node:11000", "my_node"),
        ("b\u00fccher.example:11000", "xn--bcher-kva.example"),
    ):
        world = World(A)
        world.network.sites[f"{host}:11000"] = world[A]
        world[A].otherwise = done(1)
        client = world.new_client((address,))
        assert world.result_of(client.set("a/ \N{SNOWMAN}", "v"), 0.1) == 1
        assert world.asked[0].target == "/key/a%2F%20%E2%98%83"
        assert "accept-encoding" not in world.asked[0].headers


def test_local_reads_go_to_the_nearest_node_and_other_reads_go_to_the_leader() -> None:
    world = World(A, B)
    world[A].script.append(led_by(B))
    world[A].otherwise = world[B].otherwise = lambda asked: (
        done(1) if asked.method == "PUT" else found("k", "v", 1)
    )
    world.result_of(world.client.set("k", "v"))
    world[A].asked.clear()
    world[B].asked.clear()
    world.client._session.endpoints.record_success(A)
    for level in ("none", None, "lease"):
        world.result_of(world.client.get("k", level=level))
    assert [(asked.address, asked.target) for asked in world.asked] == [
        (A, "/key/k?level=none"),
        (B, "/key/k?level=linearizable"),
        (B, "/key/k?level=lease"),
    ]


def test_request_to_a_specific_endpoint_is_tried_once_without_failover() -> None:
    world = World(A, B)
    world[B].script.append(FakeResponse(200, {"role": "follower"}))
    status = world.client.status("localhost:11001")
    assert world.result_of(status, 0.1) == {"role": "follower"}
    world[B].script.append(busy())
    with pytest.raises(Unavailable):
        world.result_of(world.client.status(":11001"), 0.1)
    assert not world[A].asked


def test_conditions_and_ttls_are_sent_as_the_http_api_expects() -> None:
    world = World(A)
    world[A].otherwise = done(1)
    world.result_of(world.client.set("a/b c", "", ttl=0.0015, if_index=7))
    world.result_of(world.client.set("k", "v", if_absent=True))
    world.result_of(world.client.set_all({"k": "\N{SNOWMAN}"}, ttl=60))
    world[A].otherwise = FakeResponse(200, {"index": 9, "deleted": True})
    answer = world.result_of(world.client.delete("k", if_index=3))
    assert answer == Deleted(9, True)
    first, second, third, fourth = world.asked
    assert (first.method, first.target) == ("PUT", "/key/a%2Fb%20c?ttl=0.002")
    assert first.headers["if-match"] == '"7"'
    assert second.headers["if-none-match"] == "*"
    assert third.target == "/key?ttl=60"
    assert third.body == '{"k": "\N{SNOWMAN}"}'.encode()
    assert (fourth.method, fourth.headers["if-match"]) == ("DELETE", '"3"')


def test_invalid_arguments_are_refused_without_a_request() -> None:
    world = World(A)
    client = world.client
    for wrong in (
        lambda: client.set("", "v"),
        lambda: client.set("k", "v", ttl=0),
        lambda: client.set("k", "v", ttl=float("nan")),
        lambda: client.set("k", "v", ttl=1e12),
        lambda: client.set("k", "v", if_index=0),
        lambda: client.set("k", "v", if_index=1, if_absent=True),
        lambda: client.set("k", "\ud800"),
        lambda: client.get("k", level="soon"),
        lambda: client.get("k", timeout=0),
        lambda: client.get("k", timeout=float("nan")),
        lambda: client.status("nowhere"),
        lambda: world.new_client(()),
        lambda: world.new_client(("https://localhost/a b",)),
        lambda: world.new_client((A,), user="no colon"),
        lambda: world.new_client((A,), ca="no such file"),
        lambda: world.new_client((A,), secure="no such directory"),
        lambda: world.new_client((A,), secure="directory", user="a:b"),
        lambda: world.new_client((A,), level="any"),
    ):
        with pytest.raises(ValueError, match=r"."):
            wrong()
    for wrong in (lambda: client.set("k", b"v"), lambda: client.set(7, "v")):
        with pytest.raises(TypeError):
            wrong()
    assert not world.asked


@pytest.mark.parametrize(("answer", "timeout"), [(busy(), 0.8), (NO_LEADER, 1.0)])
def test_final_timeout_does_not_hide_the_earlier_failure_reason(
    answer: FakeResponse, timeout: float
) -> None:
    """
    An attempt that is cut short by the deadline, or held by a node that waits for a
    leader, does not replace the reason from the node's earlier response.
    """
    world = World(A)
    world[A].script.append(answer)
    world[A].otherwise = SILENT
    with pytest.raises(Unavailable, match="there is no leader"):
        world.result_of(world.client.get("k", timeout=timeout))
    assert len(world.asked) == 2


@pytest.mark.parametrize(
    ("answer", "level", "advises"),
    [
        (NO_LEADER, None, True),
        (SILENT, None, True),
        (SILENT, "local", False),
        (LOST, None, False),
        (
            FakeResponse(503, NO_LEADER.content | {"cause": "users_need_leader"}),
            None,
            False,
        ),
    ],
)
def test_error_suggests_local_reads_only_if_they_might_work(
    answer: Any, level: str | None, advises: bool
) -> None:
    world = World(A, timeout=0.3, level=level)
    world[A].otherwise = answer
    with pytest.raises(Unavailable) as raised:
        world.result_of(read(world.client))
    assert str(raised.value).endswith(OUTAGE_ADVICE) == advises


@pytest.mark.parametrize(
    ("answer", "kind"),
    [
        (FakeResponse(410, {"error": "forgotten"}), Compacted),
        (FakeResponse(400, {"error": "unknown parameter"}), Refused),
        (FakeResponse(410, b"from a proxy"), Refused),
    ],
)
def test_listing_is_compacted_only_if_a_node_says_so(
    answer: FakeResponse, kind: type[HraftdError]
) -> None:
    world = World(A)
    world[A].otherwise = answer
    with pytest.raises(kind) as raised:
        world.result_of(world.client.list("k", at=Page(5, (), True)))
    assert raised.type is kind


def test_requests_of_one_call_share_its_timeout() -> None:
    world = World(A)
    world.pass_time(100, step=100)
    status = FakeResponse(200, {"role": "leader"}).encode()
    world[A].script.append(status[:-1])
    snapshot = world.client.snapshot(timeout=1)
    world.pass_time(0.5)
    world[A].open[-1].say(status[-1:])
    with pytest.raises(Unavailable):
        world.result_of(snapshot, 0.6)
    assert world.client._session.seconds_until(0) > 0, "a late request times out"


@pytest.mark.filterwarnings("error")
def test_a_load_balancers_cookie_is_ignored() -> None:
    world = World(A)
    headers = {"ETag": '"5"', "Set-Cookie": "SERVERID=node0; path=/"}
    world[A].otherwise = FakeResponse(200, {"a": "1"}, headers)
    for _ in range(2):
        assert world.result_of(world.client.get("a")).value == "1"
    assert "cookie" not in world.asked[1].headers


def error(status: int, code: object) -> FakeResponse:
    return FakeResponse(status, {"error": "no", "code": code, "value": None})


@pytest.mark.medium
@pytest.mark.parametrize(
    ("script", "kind", "code"),
    [
        ([error(413, "too_large")], Refused, "too_large"),
        ([error(412, "not_met")], PreconditionFailed, "not_met"),
        ([error(503, "first"), error(503, "last")], Unavailable, "last"),
        ([error(504, "unknown"), LOST], OutcomeUnknown, "unknown"),
        ([LOST], OutcomeUnknown, None),
        ([TOO_LARGE], Refused, None),
        ([error(413, 7)], Refused, None),
    ],
)
def test_exception_has_the_code_of_the_last_error_response(
    script: list[Any], kind: type[HraftdError], code: str | None
) -> None:
    world = World(A, timeout=1.0)
    world[A].script.extend(script)
    world[A].otherwise = script[-1]
    with pytest.raises(kind) as raised:
        world.result_of(write(world.client))
    assert raised.value.code == code


@pytest.mark.parametrize(
    ("status", "kind"), [(400, Refused), (503, Unavailable), (504, OutcomeUnknown)]
)
def test_failed_restore_has_the_code_of_the_response(
    status: int, kind: type[HraftdError]
) -> None:
    world = World(A)
    world[A].script.extend([FakeResponse(200, {"me": {}}), error(status, "why")])
    with pytest.raises(kind) as raised:
        world.result_of(world.client.restore(lambda _: b""))
    assert raised.value.code == "why"
