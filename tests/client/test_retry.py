"""What the client makes of nodes that are down, do not lead, or do not answer."""

from __future__ import annotations

import gzip
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import CancelledError

from hraftd.client import (
    Deleted,
    OutcomeUnknown,
    PreconditionFailed,
    Refused,
    Unavailable,
    VersionedValue,
)
from hraftd.client.connections import Connections, ResponseLost
from hraftd.client.request import Request, RequestKind
from tests.client import (
    HEAD,
    LOST,
    SILENT,
    UNSURE,
    A,
    B,
    C,
    Said,
    World,
    busy,
    chunk,
    done,
    found,
    led_by,
)
from tests.client.memory_sockets import use_memory_sockets

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.client import Client

pytestmark = pytest.mark.usefixtures("both_transports")


def write(client: Client) -> Any:
    return client.set("k", "v")


def read(client: Client) -> Any:
    return client.get("k")


def remove(client: Client) -> Any:
    return client.remove("node3")


STATUS = Request(RequestKind.LOCAL, "GET", "/status")
TOO_LARGE = Said(413, {"error": "too large"})
NOT_MET = Said(412, {"error": "not met", "value": "w", "index": 8})


@pytest.mark.parametrize(
    ("request_", "nodes", "outcome", "asked"),
    [
        # A node that is down is passed over.
        (write, {B: [done(7)]}, 7, [B]),
        # The leader is followed, also to an address that nobody has given.
        (write, {A: [led_by(C)], C: [done(3)]}, 3, [A, C]),
        (write, {A: [Said(307, led_by(C).content)], C: [done(3)]}, 3, [A, C]),
        # A node without a leader is no reason to wait: another one may know it.
        (write, {A: [busy(5)], B: [done(2)]}, 2, [A, B]),
        # Nobody knows whether it was done. So it is repeated under its token.
        (write, {A: [LOST], B: [done(4)]}, 4, [A, B]),
        (write, {A: [UNSURE], B: [done(4)]}, 4, [A, B]),
        (write, {A: [Said(500, {"error": "a fault"})], B: [done(4)]}, 4, [A, B]),
        # Nothing that comes later makes a failure of that, except for a condition: all
        # nodes answer a token alike.
        (write, {A: [LOST, SILENT]}, OutcomeUnknown, None),
        (write, {A: [LOST, busy(1)]}, OutcomeUnknown, None),
        (write, {A: [LOST, TOO_LARGE]}, OutcomeUnknown, [A, A]),
        (write, {A: [LOST, NOT_MET]}, PreconditionFailed, [A, A]),
        # A refusal is final.
        (write, {A: [TOO_LARGE], B: [done(1)]}, Refused, [A]),
        # A change of the cluster has no token: it is repeated only if it was not sent.
        (remove, {A: [led_by(C)], B: [done(12)]}, 12, [A, B]),
        (remove, {A: [LOST], B: [done(12)]}, OutcomeUnknown, [A]),
        # What is no answer of hraftd is not believed. A 200 may have been anything.
        (read, {A: [Said(404, {"error": "there is no such key"})]}, None, [A]),
        (read, {A: [Said(404, b"<html>")]}, Unavailable, None),
        (read, {A: [Said(302, b"elsewhere")]}, Unavailable, None),
        (read, {A: [Said(200, b"<html>")]}, Unavailable, None),
        (read, {A: [Said(200, b"[" * 100_000)]}, Unavailable, None),
        (read, {A: [Said(200, {"k": "v"})]}, Unavailable, None),
        (read, {A: [Said(200, {"k": 1}, {"ETag": '"1"'})]}, Unavailable, None),
        (write, {A: [Said(200, {})]}, OutcomeUnknown, None),
    ],
)
def test_what_becomes_of_a_request(
    request_: Callable[[Client], Any],
    nodes: dict[str, list[Any]],
    outcome: Any,
    asked: list[str] | None,
) -> None:
    """
    The client knows A and B. A node does these things with its requests, and the last
    one again and again; others are down. Who has done it is asked first from then on.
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


def test_nothing_listens() -> None:
    """A client waits for nodes that may be starting, unless it is told not to."""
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


def test_a_dead_leader_is_waited_out() -> None:
    """
    As long as followers name a leader that is dead, rounds are made with pauses; who
    is named then is found.
    """
    world = World(A, B)
    world[A].otherwise = world[B].otherwise = led_by(C)
    writing = world.client.set("k", "v")
    world.pass_time(2.0)
    assert not writing.called
    # Not a flood: each round asks two nodes, and once more to forward.
    assert 6 < len(world.asked) < 80
    world[A].otherwise = led_by(B)
    world[B].otherwise = done(9)
    assert world.result_of(writing, 2.0) == 9


def test_a_leader_out_of_reach_is_asked_by_another_node() -> None:
    """
    Where the leader's own address leads nowhere from here, as behind a port mapping,
    the node that names it is asked to forward.
    """
    world = World(A)
    world[A].otherwise = lambda asked: (
        done(5) if "forward=true" in asked.target else led_by("inside:11000")
    )
    assert world.result_of(world.client.set("k", "v", ttl=2), 0.2) == 5
    last = world.asked[-1]
    assert last.target == "/key/k?ttl=2&forward=true"
    assert len({asked.token for asked in world.asked}) == 1
    # What is known to be out of reach is asked first no more.
    assert world.client._session.endpoints.leader is None


def test_retry_after_is_heeded() -> None:
    """A cluster without a leader is left alone for as long as it asks for."""
    world = World(A)
    world[A].script.extend([busy(3), done(1)])
    writing = world.client.set("k", "v")
    world.pass_time(2.9)
    assert len(world.asked) == 1
    assert world.result_of(writing, 0.3) == 1


def test_unavailable_says_why_and_when() -> None:
    """What certainly was not done has failed, in time, with the reason of each node."""
    world = World(A, B, timeout=4.0)
    del world.network.sites[A]
    world[B].otherwise = busy(2)
    with pytest.raises(Unavailable) as raised:
        world.result_of(world.client.set("k", "v"), 4.1)
    assert "localhost:11000: connection refused" in str(raised.value)
    assert "localhost:11001: there is no leader" in str(raised.value)
    assert raised.value.retry_after == 2


@pytest.mark.parametrize("writes", [True, False])
def test_a_silent_node_is_left_soon(writes: bool) -> None:
    """
    A node that takes requests and does not answer costs a second, and a write is
    repeated under its token.
    """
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


def test_slow_nodes_get_more_time() -> None:
    """Long requests get more time, and so does each node after a slow one."""
    world = World(A, B, C)
    writing = world.client.set("k", "v" * (1 << 20))
    for seconds, asked in ((1.9, 1), (0.2, 2), (2.8, 2), (0.2, 3)):
        world.pass_time(seconds)
        assert len(world.asked) == asked
    writing.addErrback(lambda _: None).cancel()


def test_a_doubtful_write_is_not_repeated_for_ever() -> None:
    """
    The cluster forgets tokens in the end, so the doubt stays, however much time the
    program gives.
    """
    world = World(A, timeout=300.0)
    world[A].otherwise = LOST
    began = world.clock.seconds()
    with pytest.raises(OutcomeUnknown, match="stopped retrying"):
        world.result_of(world.client.set("k", "v"), 20.0)
    assert 10 < world.clock.seconds() - began < 12


def test_after_a_transfer_the_new_leader_is_known() -> None:
    """Not the one that has answered, which leads no more."""
    world = World(A, B)
    leader = {"id": "x", "http": B, "raft": "localhost:12001"}
    world[A].otherwise = Said(200, {"leader": leader, "term": 3})
    world[B].otherwise = done(1)
    assert world.result_of(world.client.transfer()).http == B
    assert world.result_of(world.client.set("k", "v"), 0.1) == 1
    assert [asked.address for asked in world.asked] == [A, B]


@pytest.mark.parametrize("answer", [SILENT, busy(5)])
def test_cancelling_ends_retries(answer: Any) -> None:
    """At once, during an attempt and between two rounds; the connection is closed."""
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


def test_nothing_is_repeated_behind_our_back() -> None:
    """
    Where a kept connection breaks, it is the client that decides who is asked next
    (jetcd 0.8.2: requests repeated by the layer below).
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
        (b"SSH-2.0-OpenSSH_9.6\r\n", Unavailable, "and says 'SSH-2.0-OpenSSH_9.6'"),
        (
            LOST,
            OutcomeUnknown,
            "this may be a node.s Raft port, or an HTTPS server",
        ),
    ],
)
def test_other_servers(says: Any, error: type[Exception], reason: str) -> None:
    """
    Who names the port of another server is told so. If that server has answered, it
    has certainly not done a write.
    """
    world = World(A, wait_for_nodes=False)
    world[A].otherwise = says
    with pytest.raises(error, match=reason):
        world.result_of(world.client.set("k", "v"), 1.0)


def test_the_length_of_an_answer() -> None:
    """
    A proxy may leave it out, and close the connection. An answer that is too long is
    not read to its end.
    """
    world = World(A)
    world[A].otherwise = b'HTTP/1.0 200 OK\r\n\r\n{"a": 1}'
    asked = world.client.status()
    world.pass_time()
    world[A].open[-1].say(LOST)
    assert world.result_of(asked) == {"a": 1}
    connections = Connections(world.clock, world.network.agent, max_answer_bytes=7)
    if world.transport == "sockets":
        use_memory_sockets(connections, world.network, max_answer_bytes=7)
    with pytest.raises(ResponseLost, match="too long"):
        world.result_of(connections.ask(A, STATUS, 5.0))


INDEX = b'{"index": 7}'


@pytest.mark.parametrize(
    "response",
    [
        HEAD + chunk(INDEX[:5]) + chunk(INDEX[5:]) + chunk(b""),
        b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + done(7).encode(),
        Said(200, INDEX, {"Connection": "close"}),
        Said(200, gzip.compress(INDEX), {"Content-Encoding": "gzip"}),
        Said(200, INDEX, {"Content-Length": str(len(INDEX))}),
        done(7).encode().replace(b"\r\n", b"\n"),
    ],
    ids=["chunked", "1xx", "close", "gzip", "repeated length", "bare line feeds"],
)
def test_a_proxy_may_reframe_a_response(response: Said | bytes) -> None:
    world = World(A)
    world[A].otherwise = response
    for _ in range(2):
        assert world.result_of(world.client.set("k", "v")) == 7
    assert len(world.asked) == 2


def test_a_slow_body_gets_the_whole_timeout() -> None:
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


def test_any_address_can_be_asked() -> None:
    """A host in another script, and any key, are encoded; no answer is compressed."""
    for address, host in (
        ("[::1]:11000", "::1"),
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


def test_where_reads_go() -> None:
    """Those that may be stale to the nearest node, all others to a known leader."""
    world = World(A, B)
    world[A].script.append(led_by(B))
    world[A].otherwise = world[B].otherwise = lambda asked: (
        done(1) if asked.method == "PUT" else found("k", "v", 1)
    )
    world.result_of(world.client.set("k", "v"))
    world[A].asked.clear()
    world[B].asked.clear()
    world.client._session.endpoints.has_answered(A)
    for level in ("none", None, "linearizable"):
        world.result_of(world.client.get("k", level=level))
    assert [(asked.address, asked.target) for asked in world.asked] == [
        (A, "/key/k?level=none"),
        (B, "/key/k"),
        (B, "/key/k?level=linearizable"),
    ]


def test_one_node_can_be_asked() -> None:
    """With an endpoint, that node is asked and no other, once."""
    world = World(A, B)
    world[B].script.append(Said(200, {"role": "follower"}))
    status = world.client.status("localhost:11001")
    assert world.result_of(status, 0.1) == {"role": "follower"}
    world[B].script.append(busy())
    with pytest.raises(Unavailable):
        world.result_of(world.client.status(":11001"), 0.1)
    assert not world[A].asked


def test_conditions_and_lives_are_sent() -> None:
    """As the HTTP API writes them."""
    world = World(A)
    world[A].otherwise = done(1)
    world.result_of(world.client.set("a/b c", "", ttl=0.0015, if_index=7))
    world.result_of(world.client.set("k", "v", if_absent=True))
    world.result_of(world.client.set_all({"k": "\N{SNOWMAN}"}, ttl=60))
    world[A].otherwise = Said(200, {"index": 9, "deleted": True})
    answer = world.result_of(world.client.delete("k", if_index=3))
    assert answer == Deleted(9, True)
    first, second, third, fourth = world.asked
    assert (first.method, first.target) == ("PUT", "/key/a%2Fb%20c?ttl=0.002")
    assert first.headers["if-match"] == '"7"'
    assert second.headers["if-none-match"] == "*"
    assert third.target == "/key?ttl=60"
    assert third.body == '{"k": "\N{SNOWMAN}"}'.encode()
    assert (fourth.method, fourth.headers["if-match"]) == ("DELETE", '"3"')


def test_wrong_arguments_are_refused_at_once() -> None:
    """Nothing is asked for what can have no good answer."""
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
        lambda: world.new_client(("https://localhost",)),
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


def test_the_last_moment_hides_no_reason() -> None:
    """
    An attempt that is cut short by the end of the time does not replace what the node
    had done when it had some.
    """
    world = World(A)
    world[A].script.append(busy())
    world[A].otherwise = SILENT
    with pytest.raises(Unavailable, match="there is no leader"):
        world.result_of(world.client.get("k", timeout=0.8))
    assert len(world.asked) == 2


@pytest.mark.filterwarnings("error")
def test_a_load_balancers_cookie_is_ignored() -> None:
    world = World(A)
    headers = {"ETag": '"5"', "Set-Cookie": "SERVERID=node0; path=/"}
    world[A].otherwise = Said(200, {"a": "1"}, headers)
    for _ in range(2):
        assert world.result_of(world.client.get("a")).value == "1"
    assert "cookie" not in world.asked[1].headers
