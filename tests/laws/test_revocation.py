"""
Whatever a user could read before a revocation is refused afterwards.

A user reads by every route, with each kind of credentials, at a leader and a follower,
and leaves every kind of stream open. After the revocation, the same requests are sent
on the same connections, and on new ones. The judge looks at their statuses, and
searches all that arrives for the secret. A bystander must notice nothing.
"""

import re
from base64 import b64encode
from itertools import product

import pytest
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from hraftd.client import Get, Refused
from hraftd.node.etcd_api.protocol import BY_PATH
from hraftd.node.web.fast_path.dispatch import FastPath
from tests.etcd_api.grpc import message
from tests.laws.nodes import etcd, running
from tests.laws.probes import probing
from tests.laws.users import EtcdUsers, FileUsers, ReplicatedUsers
from tests.laws.wires import GrpcWire, HttpWire
from tests.tools.etcd_json import prefix

pytestmark = pytest.mark.medium

#: The secret's key, which also leads the election ``secret``, and its lease.
KEY, LEASE = "secret/1", 7
STORED = f"etcd/key/{KEY}"

#: The secret's values before and after the revocation.
OLD, NEW = "the old secret", "the new secret"

KINDS = EtcdUsers, FileUsers, ReplicatedUsers

GRPC_PATHS = {it.name: path.decode() for path, it in BY_PATH.items()}


def http(line, body=None, headers=None):
    return HttpWire, line, body, headers or {}


def json(method, **fields):
    return http(*etcd(method, **fields))


def grpc(method, *fields):
    return GrpcWire, GRPC_PATHS[method], message(*fields), {}


#: The simplest read in each API.
PLAIN_READS = [
    http(f"GET /key/{STORED}"),
    json("kv/range", key=KEY),
    grpc("kv/range", (1, KEY.encode())),
]

#: The calls of a replicated class. A cluster that has one makes no snapshot for etcd.
CALLS = [
    http("POST /query/counts"),
    http("POST /call/add?forward", {"name": OLD}, {"Idempotency-Key": "same"}),
]

#: What a user can still read after a revocation that only narrows the rights.
KEPT = [
    http("GET /status"),
    json("kv/range", key="open"),
    grpc("kv/range", (1, b"open")),
]

#: The routes whose responses tell nothing about keys that a request does not change.
#: The lasting history never has etcd's keys, which are the secrets here.
WITHOUT_KEYS = (
    "(auth|cluster|lock)/.*|kv/compaction|lease/(grant|revoke|keepalive|leases)"
    "|election/(campaign|proclaim|resign)"
    "|maintenance/(status|alarm|defragment|transfer-leadership)"
    "|status|nodes|leader|join|snapshot|restore|users|events|metrics|healthz|readyz"
    "|health|livez|version|openapi.json|history|export|undo|kept-prefixes|page|"
)


def requests(revision, has_class):
    """Return each request that tells something about the secret of that revision."""
    key = 1, KEY.encode()
    get = {"then": [{"get": STORED}]}
    harmless = {"then": [{"get": "etcd/key/open"}]}
    return [
        *PLAIN_READS,
        http(f"HEAD /key/{STORED}"),
        http(f"GET /key/{STORED}?level=linearizable"),
        http(f"GET /key/{STORED}", None, {"If-None-Match": f'"{revision}"'}),
        http("GET /key?prefix=etcd/key/secret"),
        http("GET /key"),
        http("GET /backup"),
        http("POST /txn?forward", get),
        # A retry is answered from the table of idempotency keys.
        http("POST /txn?forward", get, {"Idempotency-Key": "same"}),
        http(
            "POST /txn?forward", {"if": [{"key": STORED, "exists": True}], **harmless}
        ),
        json("kv/range", key=KEY, serializable=True),
        json("kv/range", key=KEY, revision=revision),
        json("kv/range", count_only=True, **prefix("secret")),
        json("kv/range", key="open", range_end="t"),
        json("kv/txn", success=[{"request_range": {"key": KEY}}]),
        json("kv/txn", failure=[{"request_txn": {"compare": [{"key": KEY}]}}]),
        json("kv/txn", compare=[{"key": KEY, "target": "VALUE", "value": OLD}]),
        json("kv/put", key="secret2", value=OLD, prev_kv=True),
        json("kv/deleterange", key="secret2", prev_kv=True),
        json("lease/timetolive", ID=LEASE, keys=True),
        json("election/leader", name=b64encode(b"secret").decode()),
        json("maintenance/hashkv"),
        grpc("kv/range", key, (7, 1)),
        grpc("kv/txn", (2, message((1, message(key))))),
        grpc("kv/put", (1, b"secret2"), (2, OLD.encode()), (4, 1)),
        grpc("lease/timetolive", (1, LEASE), (2, 1)),
        grpc("election/leader", (1, b"secret")),
        grpc("maintenance/hashkv"),
        *(CALLS if has_class else [grpc("maintenance/snapshot")]),
    ]


def streams(revision):
    """Return each request that streams the secret's values from that revision on."""
    create = {"start_revision": revision}
    return [
        http(f"GET /watch?prefix={STORED}&after={revision - 1}"),
        json("watch", create_request=create | {"key": KEY}),
        json("watch", create_request=create | prefix("secret") | {"prev_kv": True}),
        json("election/observe", name=b64encode(b"secret").decode()),
        grpc("watch", (1, message((1, KEY.encode()), (3, revision)))),
        grpc("election/observe", (1, b"secret")),
    ]


def shows(wire, value):
    return any(
        it in wire.received for it in (value.encode(), b64encode(value.encode()))
    )


class Reader:
    """Uses one set of credentials at one node."""

    def __init__(self, cluster, credentials, name, revision):
        self.cluster, self.credentials, self.name = cluster, credentials, name
        self.requests = requests(revision, cluster.has_class)
        self.streams = streams(revision)
        self._wires, self.open_streams = {}, []

    def _begin(self, wire, target, body, headers, **options):
        headers = self.credentials.headers | headers
        if isinstance(wire, GrpcWire) and "Grpc-Metadata-Token" in headers:
            headers = {"token": headers["Grpc-Metadata-Token"]}
        with self.cluster.user.running():
            wire.begin(target, body, headers, **options)

    def ask(self, kind, *request):
        """Send a request on the connection of the earlier ones, if that is open."""
        if kind not in self._wires or self._wires[kind].is_over:
            self._wires[kind] = self.cluster.open(kind, self.credentials, self.name)
        wire = self._wires[kind]
        self._begin(wire, *request)
        self.cluster.until(lambda: wire.is_answered, step=0.002)
        if b"Connection: close" in wire.received:
            del self._wires[kind]
        return wire

    def served(self):
        """Return the requests that succeed. All others must be denied."""
        served = []
        for request in self.requests:
            wire = self.ask(*request)
            if wire.status in (200, 304):
                served.append(request)
            else:
                assert is_denied(wire), (request, wire.status, wire.received)
                assert not shows(wire, OLD), request
        return served

    def start_streams(self):
        """Return the new streams that show the secret."""
        wires = []
        for kind, *request in self.streams:
            wires.append(self.cluster.open(kind, self.credentials, self.name))
            options = {"is_last": False} if request[0] == GRPC_PATHS["watch"] else {}
            self._begin(wires[-1], *request, **options)
        self.cluster.wait(0.3)
        self.open_streams += wires
        return [it for it in wires if shows(it, OLD) or shows(it, NEW)]

    def watch_again(self):
        """Add a watch to each gRPC stream of watches that is still open."""
        for wire, (_, path, request, _) in zip(
            self.open_streams, self.streams, strict=True
        ):
            if path == GRPC_PATHS["watch"] and not wire.is_answered:
                with self.cluster.user.running():
                    wire.send(request)


def is_denied(wire):
    # etcd calls a request without a user an invalid argument.
    is_anonymous = b"user name is empty" in wire.received
    is_throttled = wire.status == 429 or b"wrong passwords" in wire.received
    return wire.status in (401, 403) or is_anonymous or is_throttled


class Program:
    """Uses the Python client, with a watch and a mirror that keeps a cache."""

    def __init__(self, cluster, credentials, cache):
        self.cluster, self.cache = cluster, cache
        options = cluster.client_options | {"user": credentials.user}
        self.client, self.reactor = cluster.new_client(1, **options)
        self.mirror = self.client.mirror(STORED, cache=cache)

    def outcome(self, call):
        """Return the result or the exception of a call, once it has ended."""

        async def run():
            return await call()

        results = []
        with self.reactor.program.running():
            Deferred.fromCoroutine(run()).addBoth(results.append)
        self.cluster.until(lambda: results)
        return results[0].value if isinstance(results[0], Failure) else results[0]

    def start(self):
        """Return whether the mirror and the watch could start."""
        if isinstance(self.outcome(self.mirror.start), Refused):
            return False
        self.watch = self.client.watch(STORED)
        self.outcome(self.watch.__aenter__)
        assert OLD in self.mirror[STORED]
        assert OLD in self.cache.read_text()
        return True

    def check_refused(self):
        client = self.client
        for call in (
            lambda: anext(self.watch),
            lambda: client.get(STORED),
            lambda: client.list(STORED),
            lambda: client.transact([], then=[Get(STORED)]),
            lambda: client.backup(pytest.fail),
            lambda: self.mirror[STORED],
        ):
            assert isinstance(self.outcome(call), Refused)
        assert not self.cache.exists()


@pytest.fixture
def cluster(tmp_path, kind, has_class):
    cluster = kind(tmp_path)
    cluster.has_class = has_class
    cluster.set_up()
    yield cluster
    cluster.kill("".join(cluster.nodes))


def fill_caches(readers):
    """Repeat the reads that a node may answer from a cache, and write nothing since."""
    with probing() as probes:
        if readers[0].ask(*PLAIN_READS[0]).status == 200:
            cached = {"a cached response": lambda it, _, data, __: data in it._cache}
            probes.watch(FastPath, "serve", cached)
        for reader, request in product(readers, 2 * PLAIN_READS):
            reader.ask(*request)


def write_secret(cluster, value):
    reply = cluster.call(*etcd("kv/put", key=KEY, value=value, lease=LEASE))
    cluster.wait(0.2)
    return int(reply["header"]["revision"])


@pytest.mark.parametrize(
    ("kind", "revocation", "has_class"),
    [
        *((kind, it, False) for kind in KINDS for it in kind.REVOCATIONS),
        *((kind, kind.NARROWINGS[0], True) for kind in KINDS),
    ],
    ids=lambda it: getattr(it, "__name__", "class" if it else "keys"),
)
def test_revocation_closes_every_way_to_read(cluster, kind, revocation, tmp_path):
    revoking = revocation(cluster)
    next(revoking)
    cluster.call(*etcd("lease/grant", ID=LEASE, TTL=3600))
    revision = write_secret(cluster, OLD)

    def new_readers(credentials):
        pairs = product(credentials, cluster.names)
        return [Reader(cluster, *it, revision) for it in pairs]

    readers = new_readers(cluster.subject.values())
    bystander = Reader(cluster, cluster.bystander, "b", revision)
    assert len(bystander.start_streams()) == len(bystander.streams)
    programs = [
        Program(cluster, credentials, tmp_path / name)
        for name, credentials in cluster.subject.items()
        if name in ("password", "nothing")
    ]
    programs = [it for it in programs if it.start()]
    for reader in readers:
        assert reader.served()
        assert reader.start_streams()
    kept = [it for it in product(readers, KEPT) if it[0].ask(*it[1]).status == 200]
    assert {reader for reader, _ in kept} == set(readers)
    fill_caches(readers)

    next(revoking, None)
    for reader in readers:
        assert reader.served() == []
        reader.watch_again()
    write_secret(cluster, NEW)
    newcomers = [*cluster.subject.values(), cluster.new_token()]
    for reader in new_readers(filter(None, newcomers)):
        assert all(is_denied(reader.ask(*it)) for it in PLAIN_READS)
        assert reader.start_streams() == []
    for wire in (it for reader in readers for it in reader.open_streams):
        assert not shows(wire, NEW)
        assert wire.is_answered or b"etcdserver: " in wire.received
    for reader, request in kept:
        wire = reader.ask(*request)
        assert wire.status == 200 if revocation in kind.NARROWINGS else is_denied(wire)
    for program in programs:
        program.check_refused()

    assert bystander.served() == bystander.requests
    # Nobody has logged in for a stream that began without authentication.
    is_identified = revocation is not EtcdUsers.enable
    assert all(shows(it, NEW) == is_identified for it in bystander.open_streams)


def test_law_knows_every_route(tmp_path):
    """A new route must be added to the law, or to those that tell nothing of keys."""
    with running(tmp_path, "a") as cluster:
        paths = cluster.succeed("GET /openapi.json").content["paths"]
    routes = {it.split("/")[1] for it in paths} - {"v3"} | set(GRPC_PATHS)
    targets = [it[1] for it in (*requests(1, has_class=False), *CALLS, *streams(1))]
    used = {re.split("[/?]", it)[1] for it in targets if " " in it}
    used |= {it.partition(" /v3/")[2] for it in targets}
    used |= {name for name, path in GRPC_PATHS.items() if path in targets}
    assert [it for it in routes - used if not re.fullmatch(WITHOUT_KEYS, it)] == []
