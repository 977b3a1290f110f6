"""
The fast path and twisted.web respond identically to any input.

Two identical nodes, one with the fast path and one without, receive the same bytes,
split at the same places and at the same times. Their output is compared byte for byte,
except for the ``Date`` header. Their metrics, audit logs and stored data are compared
too.
"""

import re
from itertools import combinations, permutations
from typing import TYPE_CHECKING

import pytest
from attrs import frozen
from hypothesis import example, given, settings
from hypothesis import strategies as st
from twisted.internet.error import ConnectionLost
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from hraftd.errors import LeadershipLost, Overloaded, Stopped
from hraftd.interfaces import Applied
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.limits import Limits
from hraftd.node.gateway.reads import ReadLevel
from hraftd.node.kv.codec import decode_command
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.web.access.audit import AuditLog
from hraftd.node.web.connections.proxies import parse_proxy
from hraftd.node.web.site import HttpSite
from hraftd.raft.configuration import Configuration
from hraftd.raft.errors import NotLeader, TransferInProgress
from tests.tools.servers import ServerGroup, set_command
from tests.tools.sites import build_gateway, build_site
from tests.web import LEADER, OTHER, ScriptedServer, connect, http_figures
from tests.web.secure import Directory
from tests.web.wires import BODIES, FROM_AFAR, HEADERS

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

LIMITS = Limits(max_key_bytes=20, max_value_bytes=40, max_body_bytes=300, max_pairs=3)

#: The initial keys of each node, so that there is something to read.
KNOWN = {"foo": "bar", "é/ü": '"\\\n\x00é\u2028\U0001f600', "a//b": "", "%": "x"}

_DATE = re.compile(rb"\r\nDate: [^\r]*\r\n")


@frozen
class Step:
    """Some bytes to send, and the number of ticks to wait afterwards."""

    data: bytes
    ticks: int


class Session:
    def __init__(self, site: HttpSite, tick: Callable[[], object]) -> None:
        """
        Open a connection to the site.

        :param tick: advances the node's time by one tick.
        """
        self.site = site
        self.tick = tick
        self.channel, self.transport = connect(site)
        #: After each step: the bytes written so far, and whether the connection closed.
        self.progress: list[tuple[int, bool]] = []

    def take(self, step: Step) -> None:
        # A real reactor never delivers empty data.
        if step.data and not self.transport.disconnecting:
            self.channel.dataReceived(step.data)
        for _ in range(step.ticks):
            self.tick()
        self.progress.append((len(self.transport.value()), self.is_closed))

    @property
    def is_closed(self) -> bool:
        return self.transport.disconnecting

    @property
    def answers(self) -> bytes:
        return _DATE.sub(b"\r\nDate: now\r\n", self.transport.value())

    def counted(self) -> set[tuple[str, tuple[tuple[str, str], ...], float]]:
        return {
            (sample.name, tuple(sorted(sample.labels.items())), round(sample.value, 6))
            for family in http_figures(self.site)
            for sample in family.samples
        }

    def lose(self) -> None:
        self.channel.connectionLost(Failure(ConnectionLost()))


# The requests.

KEYS = [
    *(b"foo", b"none", b"a//b", b"%C3%A9/%c3%BC", b"f%6fo", b"%25", b"%", b"%ff", b"/"),
    *(
        b"",
        b"x" * 20,
        b"x" * 21,
        b"%C3%A9" * 10,
        b"%C3%A9" * 11,
        b"+",
        b"a%20b",
        b"\xa0",
    ),
    *(b"#", b"..", b"?", b"%2", b"%%", b"foo?", b"foo#x", b";", b"a b", b"%00"),
]
QUERIES = [
    *(b"", b"", b"", b"?level=none", b"?level=weak", b"?level=linearizable"),
    *(b"?level=strong", b"?level=auto", b"?level=", b"?level=x", b"?freshness=1s"),
    *(b"?level=none&level=none", b"?x=y", b"?", b"?forward", b"?redirect", b"?ttl=1"),
]
#: Valid and invalid idempotency keys; some are spellings of the same key.
TOKENS = [
    *(b"Idempotency-Key: k", b"idempotency-key:k \t", b'Idempotency-Key: "k"'),
    *(b"Idempotency-Key: " + b"k" * 128, b"Idempotency-Key: " + b"k" * 129),
    *(b"Idempotency-Key:", b"Idempotency-Key: a b", b'Idempotency-Key: a"b'),
    *(b"Idempotency-Key: k\r\n more", b"X: \nIdempotency-Key: k"),
]
OTHERS = [
    b"HEAD /key/foo HTTP/1.1\r\nHost: x\r\n\r\n",
    b"DELETE /key/foo HTTP/1.1\r\nHost: x\r\n\r\n",
    b"GET /key?limit=3 HTTP/1.1\r\nHost: x\r\n\r\n",
    b"GET /key/foo HTTP/1.0\r\nHost: x\r\n\r\n",
    b"GET /key/foo HTTP/1.0\r\nHost: x\r\nConnection: keep-alive\r\n\r\n",
    b"GET /key/foo HTTP/1.0\r\nHost: x\r\nConnection: close\r\n\r\n",
    b"PUT /key/foo HTTP/1.0\r\nHost: x\r\nContent-Length: 1\r\n\r\nv",
    b"GET /nothing HTTP/1.1\r\nHost: x\r\n\r\n",
    b"GET http://x/key/foo HTTP/1.1\r\nHost: x\r\n\r\n",
    b"get /key/foo HTTP/1.1\r\nHost: x\r\n\r\n",
    b"GET  /key/foo HTTP/1.1\r\nHost: x\r\n\r\n",
    b"GET /key/foo HTTP/1.2\r\nHost: x\r\n\r\n",
    b"POST /key/ HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}",
    b"POST /key HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    b'e\r\n{"foo": "baz"}\r\n0\r\n\r\n',
    b"POST /txn HTTP/1.1\r\nHost: x\r\nContent-Length: 25\r\n\r\n"
    b'{"then": [{"get": "foo"}]}',
    b"GET /key/foo HTTP/1.1\nHost: x\n\n",
    b"\r\n",
    b"\r\n\r\n",
    b"\x16\x03\x01",
]

#: The headers of a well-behaved client.
PLAIN = [b"Host: x", b"User-Agent: x", b"Accept: */*"]


def head(line: bytes, headers: Sequence[bytes]) -> bytes:
    return b"\r\n".join((line, *headers, b"", b""))


def get(key: bytes, query: bytes = b"", headers: Sequence[bytes] = PLAIN) -> bytes:
    return head(b"GET /key/%b%b HTTP/1.1" % (key, query), headers)


def post(body: bytes, query: bytes = b"", headers: Sequence[bytes] = PLAIN) -> bytes:
    length = b"Content-Length: %d" % len(body)
    return head(b"POST /key%b HTTP/1.1" % query, [*headers, length]) + body


def put(key: bytes, body: bytes, headers: Sequence[bytes] = PLAIN) -> bytes:
    length = b"Content-Length: %d" % len(body)
    return head(b"PUT /key/%b HTTP/1.1" % key, [*headers, length]) + body


def any_request(
    line: bytes, query: bytes, body: bytes, headers: Sequence[bytes]
) -> bytes:
    length = [b"Content-Length: %d" % len(body)] if body else []
    return head(b"%b%b HTTP/1.1" % (line, query), [*PLAIN, *headers, *length]) + body


#: Headers that the routes interpret.
CONDITIONS = [
    *(b"If-Match: *", b"If-None-Match: *", b'If-Match: "1"', b'if-none-match:"1","2"'),
    *(b'If-Match: W/"1"', b"If-Match: 1", b"Idempotency-Key: k", b"Idempotency-Key: l"),
    b"Authorization: Bearer app_password",
]
TRANSACTIONS = [
    b'{"then": [{"get": "foo"}, {"set": "a", "value": "1", "ttl": 9}]}',
    b'{"if": [{"key": "foo", "exists": false}], "then": [], "else": [{"delete": "a"}]}',
    b'{"then": [{"get": "foo", "get": "a"}]}',
    b'{"then": []}',
]
_conditions = st.lists(st.sampled_from([*CONDITIONS, *FROM_AFAR]), max_size=3)
_queries = st.sampled_from([*QUERIES, b"?limit=1", b"?prefix=f", b"?after=%ff"])
_other_routes = st.one_of(
    st.builds(
        any_request, st.just(line), _queries, st.sampled_from(bodies), _conditions
    )
    for line, bodies in [
        (b"GET /key", [b""]),
        (b"GET /key/foo", [b""]),
        (b"PUT /key/foo", [b"", b"new"]),
        (b"DELETE /key/foo", [b"", b"x"]),
        (b"POST /txn", TRANSACTIONS),
    ]
)
_headers = st.one_of(
    st.just(PLAIN),
    st.just(PLAIN),
    st.lists(st.sampled_from(HEADERS), max_size=3).map(lambda more: PLAIN[:1] + more),
    st.lists(st.sampled_from(HEADERS), max_size=3),
    st.lists(st.sampled_from(FROM_AFAR), max_size=4).map(lambda more: PLAIN + more),
)
_requests = st.one_of(
    st.builds(get, st.sampled_from(KEYS), st.sampled_from(QUERIES), _headers),
    st.builds(get, st.sampled_from(KEYS[:6]), st.sampled_from(QUERIES[:8])),
    st.builds(post, st.sampled_from(BODIES), st.sampled_from(QUERIES), _headers),
    st.builds(post, st.sampled_from(BODIES)),
    st.builds(put, st.sampled_from(KEYS), st.sampled_from(BODIES), _headers),
    st.sampled_from(OTHERS),
    _other_routes,
)


@st.composite
def conversations(draw: st.DrawFn) -> list[Step]:
    """Draw one client's input: requests, possibly corrupted, split into chunks."""
    data = bytearray(b"".join(draw(st.lists(_requests, min_size=1, max_size=5))))
    for _ in range(draw(st.sampled_from([0, 0, 0, 1, 2]))):
        position = draw(st.integers(0, len(data) - 1))
        match draw(st.sampled_from(["change", "remove", "insert"])):
            case "change":
                data[position] = draw(st.integers(0, 255))
            case "remove" if len(data) > 1:
                del data[position]
            case _:
                data.insert(position, draw(st.sampled_from(b"\r\n \x00a:%?")))
    cuts = draw(st.lists(st.integers(0, len(data)), max_size=4).map(sorted))
    return [
        Step(bytes(data[start:end]), draw(st.sampled_from([0, 0, 1, 4])))
        for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True)
    ]


# The nodes.


def new_site(*arguments: object, audit: list[str], **options: object) -> HttpSite:
    """Return a site that trusts one origin and every proxy, and has an audit log."""
    return build_site(
        *arguments,
        allowed_origins=["http://allowed.example"],
        trusted_proxies=[parse_proxy("0.0.0.0/0")],
        audit=AuditLog(audit.append, int),
        **options,
    )


class LeaderAndFollower:
    """A deterministic in-memory cluster of a leader and a follower."""

    def __init__(self, asked: str, *, fast_path: bool, **options: object) -> None:
        self.group = ServerGroup()
        leader = self.group.first("node0")
        self.group.join("node1")
        for key, value in KNOWN.items():
            leader.propose(set_command(key, value))
        self.group.ticks(20)
        self.store = self.group.stores[asked]
        clock = self.group.clock
        server = self.group.servers[asked]
        requests = build_gateway(server, self.store, clock, limits=LIMITS, **options)
        self.audit: list[str] = []
        self.site = new_site(
            requests, server, clock, audit=self.audit, fast_path=fast_path
        )
        self.session = Session(self.site, lambda: self.group.ticks(1))

    def state(self) -> object:
        """Return the final state of the node that received the requests."""
        return self.store.page("", None, 1000)


class Stage:
    """A node with a scripted Raft server."""

    def __init__(
        self, script: dict[str, object], *, fast_path: bool, **options: object
    ) -> None:
        self.clock = Clock()
        self.server = ScriptedServer(**script)
        store = KeyValueStore()
        for index, (key, value) in enumerate(KNOWN.items(), 1):
            store.apply(index, set_command(key, value))
        requests = build_gateway(self.server, store, self.clock, limits=LIMITS)
        self.audit: list[str] = []
        self.site = new_site(
            requests,
            self.server,
            self.clock,
            audit=self.audit,
            fast_path=fast_path,
            **options,
        )
        self.session = Session(self.site, lambda: self.clock.advance(1.0))

    def state(self) -> object:
        """Return the proposed commands, decoded so that encoding does not matter."""
        return [decode_command(command) for command, _ in self.server.proposed]


type Node = LeaderAndFollower | Stage


def compare(fast: Node, slow: Node, steps: Sequence[Step]) -> None:
    """Send both nodes the same input, and assert that their output is the same."""
    settle = Step(b"", 12)
    for step in (*steps, settle):
        for node in (fast, slow):
            node.session.take(step)
        assert fast.session.answers == slow.session.answers
        assert fast.session.progress == slow.session.progress
    assert fast.state() == slow.state()
    for node in (fast, slow):
        node.session.lose()
    assert fast.session.counted() == slow.session.counted()
    assert fast.audit == slow.audit
    for node in (fast, slow):
        assert not node.site.channels


ONE_BY_ONE = [Step(get(b"foo"), 1), Step(post(BODIES[0]), 4), Step(get(b"foo"), 0)]
AT_ONCE = [Step(get(b"foo") + post(BODIES[0]) + get(b"foo") + post(b"x") + get(b""), 4)]
#: Bytes that look like a request but are part of another request.
IN_DISGUISE = [
    Step(post(get(b"foo"))[: -len(get(b"foo"))], 1),
    Step(get(b"foo"), 1),
    Step(b"GET /key/foo HTTP/1.1\r\nHost: x\r\n", 1),
    Step(get(b"foo"), 1),
]
HALF_A_LINE = [Step(OTHERS[0] + b"X", 1), Step(get(b"foo"), 1)]
#: One blank line is tolerated before a request, but no more.
BLANK_LINES = [Step(OTHERS[0] + b"\r\n", 1), Step(get(b"foo"), 1), Step(b"\r\n", 1)]
#: An unfinished request that is already malformed is rejected without waiting.
MALFORMED_START = [Step(get(b"foo") + b"GET /key/foo HTTP/1.1\nHost: x\r\n", 1)]


def compare_for_any_bytes(pair: Callable[[], tuple[Node, Node]], examples: int) -> None:
    """Compare a fresh pair of identical nodes in each of many conversations."""

    # This is a nested function because each test needs more than one pair.
    @given(conversations())
    @example(ONE_BY_ONE)
    @example(AT_ONCE)
    @example(IN_DISGUISE)
    @example(HALF_A_LINE)
    @example(MALFORMED_START)
    @example([*BLANK_LINES, *ONE_BY_ONE])
    @settings(max_examples=examples, deadline=None)
    def converse(steps: list[Step]) -> None:
        compare(*pair(), steps)

    converse()


ALONE = [
    *(get(key) for key in KEYS),
    *(get(b"foo", query) for query in QUERIES),
    *(get(b"foo", headers=[*PLAIN, header]) for header in HEADERS),
    *(get(b"foo", headers=[header]) for header in HEADERS),
    *(post(body) for body in BODIES),
    *(post(BODIES[0], query) for query in QUERIES),
    *(post(BODIES[0], headers=[*PLAIN, header]) for header in HEADERS),
    *(put(key, b"baz") for key in KEYS),
    *(put(b"foo", body) for body in BODIES),
    *(put(b"foo", b"baz", [*PLAIN, header]) for header in HEADERS),
    *(put(b"foo", b"baz", [*two, *PLAIN]) for two in permutations(TOKENS, 2)),
    *(post(BODIES[0], headers=[token, *PLAIN]) for token in TOKENS),
    *OTHERS,
]


#: In one test, these requests would exceed the time limit on a slow machine.
PARTS = 4


@pytest.mark.medium
@pytest.mark.parametrize("part", range(PARTS))
def test_fast_path_matches_twisted_web_for_each_sample_request(part: int) -> None:
    """Each request that the conversations are built from is sent twice."""
    script = SCRIPTS["applied"]
    for request in ALONE[part::PARTS]:
        pair = Stage(script, fast_path=True), Stage(script, fast_path=False)
        compare(*pair, [Step(request, 2), Step(request, 2), Step(get(b"foo"), 2)])


@pytest.mark.parametrize(
    ("asked", "options"),
    [
        ("node0", {}),
        ("node0", {"read_level": ReadLevel.LINEARIZABLE}),
        ("node1", {}),
        ("node1", {"on_follower": OnFollower.FORWARD, "read_level": ReadLevel.AUTO}),
        ("node1", {"on_follower": OnFollower.REDIRECT}),
    ],
    ids=["leader", "leader linearizable", "follower", "forwarding", "redirecting"],
)
@pytest.mark.release
def test_fast_path_matches_twisted_web_on_real_leaders_and_followers(
    asked: str, options: dict[str, object]
) -> None:
    """The options that the nodes were started with make no difference."""

    def pair() -> tuple[LeaderAndFollower, LeaderAndFollower]:
        return (
            LeaderAndFollower(asked, fast_path=True, **options),
            LeaderAndFollower(asked, fast_path=False, **options),
        )

    compare_for_any_bytes(pair, 60)


#: Users whose rights cover only some of the requests in this module.
RIGHTS = {"app": "write:foo read:a write:%", "anyone": "read:foo"}


@pytest.mark.release
def test_fast_path_matches_twisted_web_for_authenticated_requests() -> None:
    header = b"\r\nAuthorization: Bearer app_password\r\n"
    for request in ALONE:
        step = Step(request.replace(b"\r\n", header, 1), 2)
        pair = (
            Stage(SCRIPTS["applied"], fast_path=fast_path, security=Directory(**RIGHTS))
            for fast_path in (True, False)
        )
        compare(*pair, [step, step, Step(get(b"foo"), 2)])


@pytest.mark.release
@pytest.mark.parametrize("is_secure", [False, True])
@pytest.mark.parametrize("host", [b"Host: x", b"Host: rebound.example"])
def test_fast_path_matches_twisted_web_for_browsers_and_proxies(
    host: bytes, is_secure: bool
) -> None:
    options = {"security": Directory(**RIGHTS)} if is_secure else {}
    for some in (each for size in range(4) for each in combinations(FROM_AFAR, size)):
        headers = [host, *some]
        for request in (get(b"foo", headers=headers), put(b"foo", b"v", headers)):
            pair = (
                Stage(SCRIPTS["applied"], fast_path=fast_path, **options)
                for fast_path in (True, False)
            )
            compare(*pair, [Step(request, 2)] * 2)


@pytest.mark.medium
@pytest.mark.parametrize("insecure_too", [False, True])
def test_fast_path_matches_twisted_web_for_random_requests_and_users(
    insecure_too: bool,
) -> None:
    options = {"security": Directory(insecure_too=insecure_too, **RIGHTS)}
    compare_for_any_bytes(
        lambda: (
            Stage(SCRIPTS["applied"], fast_path=True, **options),
            Stage(SCRIPTS["applied"], fast_path=False, **options),
        ),
        60,
    )


SCRIPTS: dict[str, dict[str, object]] = {
    "applied": {"outcome": Applied(42, None)},
    "no answer": {"outcome": None},
    "elsewhere": {"outcome": NotLeader(LEADER)},
    "nowhere": {"outcome": NotLeader(None)},
    "lost": {"outcome": LeadershipLost("x")},
    "overloaded": {"outcome": Overloaded("x")},
    "stopping": {"outcome": Stopped("x")},
    "handing over": {"outcome": TransferInProgress()},
    "token": {"outcome": Applied(7, {"reused": 3})},
    "no member": {"configuration": Configuration((LEADER, OTHER))},
    "no cluster": {"cluster_id": None, "configuration": Configuration(())},
}


@pytest.mark.medium
@pytest.mark.parametrize("script", SCRIPTS.values(), ids=SCRIPTS)
def test_fast_path_matches_twisted_web_for_every_raft_outcome(
    script: dict[str, object],
) -> None:
    compare_for_any_bytes(
        lambda: (Stage(script, fast_path=True), Stage(script, fast_path=False)), 30
    )
