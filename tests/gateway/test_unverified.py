"""What a client can learn or cause before one of etcd's users has been verified."""

import re
from functools import partial

import pytest
from msgspec.structs import replace
from twisted.internet.defer import succeed
from twisted.internet.error import ConnectionLost
from twisted.python.failure import Failure

from hraftd.node.kv.accounts import Account, Accounts
from hraftd.node.web.access.hashing_queue import HashingQueue
from hraftd.node.web.access.login_throttle import FIRST
from hraftd.node.web.access.password_checks import PasswordChecks
from hraftd.security.passwords import hash_password
from hraftd.security.users import basic_authorization
from tests.etcd_api.grpc import framed, message
from tests.gateway.conditions import NodeInCondition, _GrpcClient
from tests.gateway.request_table import ACCOUNTS, CONDITIONS, store
from tests.web import connect

pytestmark = pytest.mark.medium

LONG = "Content-Length: 100000"
EXPECT = "Expect: 100-continue"


def with_password(password: bytes, revision: int) -> Accounts:
    root = Account(hash_password(password, bytes(16), 4), ["root"])
    return replace(ACCOUNTS, revision=revision, users={"root": root})


@pytest.fixture(autouse=True)
def hash_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        HashingQueue, "run", lambda _, function, *given: succeed(function(*given))
    )


def node_in(condition: str) -> NodeInCondition:
    """Return a node that remembers root's password, which is ``right``."""
    name, cause, _ = CONDITIONS[condition]
    node = NodeInCondition(name, has_fast_paths=True)
    store(node, Accounts(revision=2))
    store(node, with_password(b"right", 3))
    assert by_http("GET /leader", [], node, "right").startswith(b"HTTP/1.1 200")
    cause(node)
    return node


def begin(node: NodeInCondition, line: str, headers: list[str], body: bytes = b""):
    channel, transport = connect(node.site)
    # A real transport does not mind being resumed while it closes.
    transport.resumeProducing = lambda: None
    head = "\r\n".join([f"{line} HTTP/1.1", "Host: localhost", *headers, "", ""])
    channel.dataReceived(head.encode() + body)
    return channel, transport


def basic(password: str) -> str:
    return basic_authorization(f"root:{password}").decode()


def by_http(
    line: str, headers: list[str], node: NodeInCondition, password: str
) -> bytes:
    """Send a request's head, hang up soon, and return what the node has sent."""
    headers = [*headers, f"Authorization: {basic(password)}"]
    channel, transport = begin(node, line, headers)
    node.clock.pump([0.01] * 2)
    channel.connectionLost(Failure(ConnectionLost()))
    return re.sub(rb"Date: [^\r]*", b"", transport.value())


def by_grpc(data: bytes, is_last: bool, node: NodeInCondition, password: str) -> tuple:
    client = _GrpcClient(node)
    # The second call may take a shortcut.
    for _ in range(2):
        call = client.begin("KV/Range", authorization=basic(password))
        client.h2.send_data(call.id, data, end_stream=is_last)
        client.settle()
        node.clock.advance(0.01)
        client.settle()
    client.connection.lose()
    return call.status, call.data, client.h2.remote_settings.max_concurrent_streams


GUESSES = {
    "status": partial(by_http, "GET /leader", []),
    "read": partial(by_http, "GET /key/a", []),
    "long": partial(by_http, "PUT /key/a", [LONG]),
    "expect": partial(by_http, "PUT /key/a", [LONG, EXPECT]),
    "redirect": partial(by_http, "PUT /key/a?redirect", [LONG, EXPECT]),
    "malformed": partial(by_http, "PUT /key/a", [LONG, "Content-Encoding: gzip"]),
    "restore": partial(by_http, "POST /restore", [LONG, EXPECT]),
    "grpc": partial(by_grpc, framed(message((1, b"a"))), True),
    "long grpc": partial(by_grpc, b"\0\0\1\0\1", False),
}


@pytest.mark.parametrize("condition", ["leader", "follower", "cut off", "removed"])
@pytest.mark.parametrize("kind", GUESSES)
def test_right_guess_looks_like_a_wrong_one_once_the_limit_is_reached(
    kind: str, condition: str
) -> None:
    guess = partial(GUESSES[kind], node_in(condition))
    for number in range(FIRST):
        guess(str(number))
    assert guess("right") == guess("wrong")


@pytest.mark.parametrize("kind", GUESSES)
def test_throttled_guess_is_not_even_compared(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the time that the refusal takes would tell the right one."""
    node, digests = node_in("leader"), []
    for number in range(FIRST):
        GUESSES["status"](node, str(number))
    monkeypatch.setattr(PasswordChecks, "_digest", lambda *given: digests.append(given))
    GUESSES[kind](node, "right")
    assert not digests


@pytest.mark.parametrize("line", ["PUT /key/a", "POST /restore"])
@pytest.mark.parametrize(
    ("condition", "query", "password", "status"),
    [
        ("follower", "?forward", "right", b"100"),
        ("follower", "?redirect", "right", b"307"),
        ("follower", "?redirect", "wrong", b"401"),
        ("follower", "?redirect", None, b"401"),
        ("cut off", "?redirect", None, b"503"),
    ],
)
def test_client_that_waits_to_send_its_body_gets_one_answer_after_the_check(
    line: str, condition: str, query: str, password: str | None, status: bytes
) -> None:
    node = node_in(condition)
    login = [f"Authorization: {basic(password)}"] if password else []
    _, transport = begin(node, line + query, [LONG, EXPECT, *login])
    node.clock.pump([0.25] * 40)
    assert re.findall(rb"HTTP/1.1 (\d+)", transport.value()) == [status]


def test_bodies_that_wait_for_the_users_count_as_arriving() -> None:
    node = node_in("cut off")
    body = b"x" * 100_000
    node.site.max_arriving_bytes = 3 * len(body)
    connections = [begin(node, "PUT /key/a", [LONG], body) for _ in range(5)]
    is_refused = [b"too much data" in it.value() for _, it in connections]
    assert is_refused == [False, False, False, True, True]
    connections[0][0].connectionLost(Failure(ConnectionLost()))
    assert node.site.arriving_bytes == 2 * len(body)
    node.clock.pump([0.25] * 40)
    assert node.site.arriving_bytes == 0
