"""
etcd, which is loaded through gRPC, its fastest interface.

Its HTTP gateway serves to fill a cluster, to find the leader, for the scenarios, whose
request rates are low, and for the loads that are about HTTP itself. All options have
their defaults, except for a larger database quota and less logging.
"""

from __future__ import annotations

import re
import shutil
import ssl
from base64 import b64encode
from typing import TYPE_CHECKING, Any

from attrs import define

from benchmarks.asking import PASSWORD, USER, TlsPort, UserPort, ask, fill
from benchmarks.grpc import run_grpc, why_no_grpc
from benchmarks.processes import free_port, run
from benchmarks.requests import (
    KEY,
    Kind,
    Request,
    encode_value,
    gateway_request,
    key_name,
)
from benchmarks.systems.cluster import Cluster, Node, System
from benchmarks.wrk import run_wrk
from hraftd.security.certificates import new_authority, new_certificate

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from benchmarks.requests import Workload
    from benchmarks.wrk import Result

__all__ = ["FILLED_KEYS", "Etcd", "count_keys", "current_revision", "find_key"]

#: The range from "key0" to "key1", in base64. It has the first hundred million keys.
FILLED_KEYS = {"key": "a2V5MA==", "range_end": "a2V5MQ=="}

_QUOTA = 16 << 30

#: Entries that etcd keeps after a snapshot; no option changes this.
_TRAILING_ENTRIES = 5000

#: Entries between two snapshots when the log is to be short.
_SNAPSHOT_COUNT = 500


@define(eq=False)
class EtcdCluster(Cluster):
    """An etcd cluster with a static list of initial members."""

    #: Whether clients and peers use TLS, and whether clients have to authenticate.
    has_tls: bool = False
    has_user: bool = False

    def start(self, size: int) -> None:
        """Start all members at once, and wait for a leader."""
        routes = {f"etcd{number}": self.route(number) for number in range(size)}
        members = ",".join(
            f"{name}={self._url(route.advertised)}" for name, route in routes.items()
        )
        context = self._set_up_tls() if self.has_tls else None
        for name, route in routes.items():
            http = UserPort(free_port()) if self.has_user else free_port()
            client = self._url(http)
            self.add(
                name,
                http if context is None else TlsPort(http, context),
                *("etcd", "--name", name, "--data-dir", "data"),
                *("--listen-client-urls", client, "--advertise-client-urls", client),
                *("--listen-peer-urls", self._url(route.listen)),
                *("--initial-advertise-peer-urls", self._url(route.advertised)),
                *("--initial-cluster", members, "--initial-cluster-state", "new"),
                *("--quota-backend-bytes", str(_QUOTA), "--log-level", "error"),
                *self.options,
            ).child.start()
        leader = self.until_led()
        if self.has_user:
            enable_authentication(leader, self.nodes)

    def _set_up_tls(self) -> ssl.SSLContext:
        """Give the members a certificate like hraftd's; return a client's context."""
        ca_pem, ca_key = new_authority()
        authority, own = self.folder / "ca.pem", self.folder / "node.pem"
        authority.write_bytes(ca_pem)
        own.write_bytes(new_certificate(ca_pem, ca_key, ["127.0.0.1"]).pem)
        self.options = (
            *self.options,
            *(f"--cert-file={own}", f"--key-file={own}"),
            *(f"--peer-cert-file={own}", f"--peer-key-file={own}"),
            *(f"--peer-trusted-ca-file={authority}", "--peer-client-cert-auth"),
        )
        return ssl.create_default_context(cafile=authority)

    def _url(self, port: int) -> str:
        return f"{'https' if self.has_tls else 'http'}://127.0.0.1:{port}"

    def _statuses(self) -> list[tuple[Node, dict[str, Any]]]:
        return [
            (node, ask(node.http, "POST", "/v3/maintenance/status", {}))
            for node in self.nodes
            if node.child.is_running
        ]

    def leader(self) -> Node | None:
        """Return the leader, if all running members agree on it."""
        statuses = self._statuses()
        named = {status.get("leader") for _, status in statuses}
        for node, status in statuses:
            if named == {status["header"]["member_id"]}:
                return node
        return None

    def term(self) -> int:
        """Return the highest term of any running member."""
        return max(int(status["raftTerm"]) for _, status in self._statuses())

    def has_key(self, node: Node, number: int) -> bool:
        query = {"key": _encoded(key_name(number)), "serializable": True}
        return "kvs" in ask(node.http, "POST", "/v3/kv/range", query)

    def compact_log(self) -> None:
        """Force log compaction with empty deletes, as etcd has no command for it."""
        item = f'{{"key": "{KEY}", "range_end": "{_encoded("a")}"}}'
        delete = Request("POST", "/v3/kv/deleterange", "", item, "", True)
        entries = _TRAILING_ENTRIES + 2 * _SNAPSHOT_COUNT
        fill(self.until_led().http, delete.pattern(), entries)


@define(eq=False)
class Etcd(System):
    """etcd, the most widely used alternative."""

    SHORT_LOG_OPTIONS = ("--snapshot-count", str(_SNAPSHOT_COUNT))
    LARGE_WRITE_OPTIONS = ("--max-txn-ops", "10000")

    name: str = "etcd"
    #: See :class:`EtcdCluster`.
    has_tls: bool = False
    has_user: bool = False

    def why_missing(self) -> str | None:
        """Return installation instructions if etcd, Go or gRPC is missing."""
        if shutil.which("etcd") is None:
            return "install etcd (Debian: apt-get install etcd-server)"
        return why_no_grpc()

    def version(self) -> str:
        """Return the versions of etcd and of the Go that built it."""
        text = run("etcd", "--version")
        found = re.search(r"etcd Version: (\S+)", text)
        go = re.search(r"Go Version: go(\S+)", text)
        return f"{found and found[1]} (Go {go and go[1]})"

    def cluster(self, folder: Path) -> EtcdCluster:
        """Return an unstarted cluster."""
        return EtcdCluster(folder, has_tls=self.has_tls, has_user=self.has_user)

    def request(self, kind: Kind, value: str) -> Request:
        """Return a ``put`` for a write, or a ``range`` for a read."""
        match kind:
            case Kind.WRITE | Kind.PUT:
                return gateway_request(Kind.GATEWAY_PUT, value)
            case Kind.LINEARIZABLE_READ:
                return gateway_request(Kind.GATEWAY_READ, value)
            case Kind.LOCAL_READ:
                item = f'{{"key": "{KEY}", "serializable": true}}'
                return Request("POST", "/v3/kv/range", "", item, "", True)
            case _:
                raise NotImplementedError(kind)

    def body_of_many(self, value: str, lease: int = 0) -> Request:
        """Return a write-only transaction. etcd's default limit is 128 operations."""
        leased = f', "lease": {lease}' if lease else ""
        put = f'{{"key": "{KEY}", "value": "{encode_value(value)}"{leased}}}'
        item = f'{{"request_put": {put}}}'
        return Request("POST", "/v3/kv/txn", '{"success": [', item, "]}", True)

    def run_load(self, port: int, workload: Workload) -> Result:
        gateway = Kind.GATEWAY_PUT, Kind.GATEWAY_TRANSACTION, Kind.GATEWAY_READ
        if workload.kind in gateway:
            request = gateway_request(workload.kind, workload.value)
            return run_wrk(port, request, workload)
        if workload.headers:
            return run_wrk(port, self.request(workload.kind, workload.value), workload)
        return run_grpc(port, workload)


def find_key(port: int, number: int) -> bool:
    """Return whether a linearizable read through etcd's API finds this key."""
    query = {"key": _encoded(key_name(number))}
    return "kvs" in ask(port, "POST", "/v3/kv/range", query)


def current_revision(port: int) -> int:
    """Return the store's revision through etcd's API."""
    query = {"key": _encoded(key_name(0))}
    return int(ask(port, "POST", "/v3/kv/range", query)["header"]["revision"])


def count_keys(port: int) -> int:
    """Count the keys in :data:`FILLED_KEYS` through etcd's API."""
    query = {**FILLED_KEYS, "count_only": True}
    return int(ask(port, "POST", "/v3/kv/range", query, timeout=60).get("count", 0))


def enable_authentication(leader: Node, nodes: Iterable[Node]) -> None:
    """Add the user of the benchmarks, and give the nodes' ports a token of root."""

    def call(path: str, **content: object) -> Any:
        return ask(leader.http, "POST", f"/v3/auth/{path}", content)

    for name in ("root", USER):
        call("user/add", name=name, password=PASSWORD)
        call("role/add", name=name)
        call("user/grant", user=name, role=name)
    keys = {"key": _encoded("key"), "range_end": _encoded("kez")}
    call("role/grant", name=USER, perm={"permType": "READWRITE", **keys})
    call("enable")
    token: str = call("authenticate", name="root", password=PASSWORD)["token"]
    for node in nodes:
        assert isinstance(node.http, UserPort)
        node.http.authorization = token


def _encoded(value: str) -> str:
    return b64encode(value.encode()).decode()
