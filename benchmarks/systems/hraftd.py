"""hraftd, from this checkout or another one."""

from __future__ import annotations

import ssl
import sys
from typing import TYPE_CHECKING, Any, assert_never

from attrs import define, field, frozen

from benchmarks.asking import PASSWORD, USER, TlsPort, UserPort, ask, until
from benchmarks.grpc import run_grpc
from benchmarks.machine import checkout_version
from benchmarks.processes import ROOT, free_port
from benchmarks.requests import (
    KEY,
    PAGE_KEYS,
    PREFIX,
    SINCE,
    TOKEN,
    TTL_SECONDS,
    Kind,
    Request,
    gateway_request,
    key_name,
)
from benchmarks.systems.cluster import Cluster, Node, System
from benchmarks.systems.etcd import Etcd, enable_authentication
from benchmarks.wrk import run_wrk
from hraftd.security.directory import make_directory
from hraftd.security.users import user_line
from tests.security.authority import Authority

if TYPE_CHECKING:
    from pathlib import Path

    from benchmarks.requests import Workload
    from benchmarks.wrk import Result

__all__ = ["OTHER_CHECKOUT", "PUBLIC_AUTHORITY", "Features", "Hraftd", "HraftdCluster"]

#: The name of the system that ``--beside`` adds.
OTHER_CHECKOUT = "other checkout"

#: Issues the certificates that are not hraftd's own.
PUBLIC_AUTHORITY = Authority("public")

_AUTHORIZATION = f"Bearer {PASSWORD}"

_AS_ETCD = "from hraftd.cli.etcd.command import main; main()"


@frozen
class Features:
    """The optional features of a cluster; everything else has its default."""

    #: Whether both clients and peers use TLS.
    tls: bool = False
    #: Whether clients send a password. Without TLS, the nodes have etcd's users.
    user: bool = False
    #: What that user may do, with TLS.
    rights: tuple[str, ...] = ("write:key", "write:etcd/key")
    #: Whether clients are shown a 4,096-bit RSA key, which makes handshakes costly.
    large_key: bool = False
    audit_log: bool = False
    #: Whether the nodes replicate a class, whose command takes the place of a ``PUT``.
    remote_calls: bool = False
    #: Whether clients use etcd's gRPC API, exactly as they do with etcd.
    grpc: bool = False
    #: Whether the cluster is filled through etcd's API, which has keys of its own.
    etcd_keys: bool = False


@define(eq=False)
class HraftdCluster(Cluster):
    """An hraftd cluster in which all other nodes join the first."""

    raft: list[int] = field(factory=list)
    #: The checkout that the nodes import hraftd from.
    root: Path = ROOT
    features: Features = field(factory=Features)

    def prepare(self, *join: str) -> Node:
        """Add a node without starting it."""
        name = f"node{len(self.nodes)}"
        http, route = free_port(), self.route(len(self.nodes))
        self.raft.append(route.listen)
        options = list(self.options)
        if self.features.audit_log:
            options += ["--audit-log", "audit.log"]
        if self.features.tls:
            directory = self._secure_directory()
            options += ["--secure", str(directory)]
            context = ssl.create_default_context(cafile=directory / "ca.pem")
            if self.features.large_key:
                context.load_verify_locations(cadata=PUBLIC_AUTHORITY.pem.decode())
                context.check_hostname = False
                # The tests' authority leaves out the identifiers of its keys.
                context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            http = TlsPort(http, context, _AUTHORIZATION)
        module = "benchmarks.member_node" if self.features.remote_calls else "hraftd"
        return self.add(
            name,
            http,
            *("env", f"PYTHONPATH={self.root}", sys.executable, "-m", module),
            *("--id", name, "--haddr", f"localhost:{http}"),
            *("--raddr", f"localhost:{route.listen}"),
            *("--radv", f"localhost:{route.advertised}"),
            *options,
            *join,
            "./data",
        )

    def _secure_directory(self) -> Path:
        """Return the directory for ``--secure``, which is created on first use."""
        directory = self.folder / "secure"
        if not directory.exists():
            make_directory(directory)
            lines = [user_line(USER, PASSWORD, self.features.rights)]
            if self.features.large_key:
                pem = PUBLIC_AUTHORITY.issue(["localhost"], is_rsa=True, rsa_bits=4096)
                (directory / "http.pem").touch(0o600)
                (directory / "http.pem").write_bytes(pem)
                (directory / "public.pem").write_bytes(PUBLIC_AUTHORITY.pem)
            if not self.features.user:
                lines.append(user_line("anyone", None, ["write:key"]))
            (directory / "users").write_text("\n".join([*lines, ""]), "utf-8")
        return directory

    def start(self, size: int) -> None:
        """Start the nodes, and wait until all are voters."""
        has_etcd_user = self.features.user and not self.features.tls
        if has_etcd_user:
            self._start_with_etcd_flags(size)
        else:
            self._start_and_join(size)
        for node in self.nodes:
            until(
                lambda node=node: self._voters(node) == size, f"{node.name} is a member"
            )
        if has_etcd_user:
            enable_authentication(self.until_led(), self.nodes)

    def _start_and_join(self, size: int) -> None:
        first = self.prepare()
        first.child.start()
        self.until_led()
        for _ in range(size - 1):
            self.prepare("--join", f"localhost:{first.http}").child.start()

    def _start_with_etcd_flags(self, size: int) -> None:
        peers = {f"node{it}": f"http://localhost:{free_port()}" for it in range(size)}
        members = ",".join(map("=".join, peers.items()))
        for name, peer in peers.items():
            http = UserPort(free_port())
            self.add(
                name,
                http,
                *("env", f"PYTHONPATH={self.root}", sys.executable, "-c", _AS_ETCD),
                *("--name", name, "--initial-cluster", members),
                *("--listen-client-urls", f"http://localhost:{http}"),
                *("--listen-peer-urls", peer),
            ).child.start()

    @staticmethod
    def _voters(node: Node) -> int:
        members = ask(node.http, "GET", "/status")["members"]
        return sum(member["suffrage"] == "voter" for member in members)

    def _statuses(self) -> list[tuple[Node, dict[str, Any]]]:
        return [
            (node, ask(node.http, "GET", "/status"))
            for node in self.nodes
            if node.child.is_running
        ]

    def leader(self) -> Node | None:
        """Return the leader, if all running nodes agree on it."""
        statuses = self._statuses()
        named = {(status["leader"] or {}).get("id") for _, status in statuses}
        for node, status in statuses:
            if status["role"] == "leader" and named == {node.name}:
                return node
        return None

    def term(self) -> int:
        """Return the highest term of any running node."""
        return max(status["term"] for _, status in self._statuses())

    def has_key(self, node: Node, number: int) -> bool:
        key = key_name(number)
        return bool(ask(node.http, "GET", f"/key/{key}?level=none").get(key))

    def compact_log(self) -> None:
        for node in self.nodes:
            if node.child.is_running:
                applied = ask(node.http, "GET", "/status")["last_applied"]
                # The response may describe a snapshot that was already under way.
                while (
                    ask(node.http, "POST", "/snapshot", timeout=60)["index"] < applied
                ):
                    pass


@define(eq=False)
class Hraftd(System):
    """The project that these benchmarks belong to."""

    FORWARDING_OPTIONS = ("--on-follower", "forward")
    SHORT_LOG_OPTIONS = ("--snapshot-trailing", "1")

    name: str = "hraftd"
    #: The checkout to run the nodes from.
    root: Path = ROOT
    features: Features = field(factory=Features)

    def why_missing(self) -> None:
        """Return ``None``: hraftd is always available."""

    def version(self) -> str:
        """Return the version of the checkout."""
        return checkout_version(self.root)

    def cluster(self, folder: Path) -> HraftdCluster:
        """Return an unstarted cluster."""
        return HraftdCluster(folder, root=self.root, features=self.features)

    def request(self, kind: Kind, value: str) -> Request:
        request = _request(kind, value)
        if self.features.remote_calls and kind is Kind.PUT:
            arguments = f'{{"key": "{KEY}", "value": "{value}"}}'
            request = Request("POST", "/call/put", item=arguments)
        if self.features.user and self.features.tls:
            return request.with_headers(f"Authorization: {_AUTHORIZATION}")
        return request

    def body_of_many(self, value: str) -> Request:
        if self.features.grpc or self.features.etcd_keys:
            return Etcd().body_of_many(value)
        return _request(Kind.WRITE, value)

    def run_load(self, port: int, workload: Workload) -> Result:
        if self.features.grpc:
            return run_grpc(port, workload)
        request = self.request(workload.kind, workload.value)
        if self.features.user and not self.features.tls:
            # Of etcd's users, only root may use hraftd's own API.
            name = USER if request.is_base64 else "root"
            login = {"name": name, "password": PASSWORD}
            token = ask(port, "POST", "/v3/auth/authenticate", login)["token"]
            request = request.with_headers(f"Authorization: {token}")
        if not workload.has_idempotency_key:
            return run_wrk(port, request, workload)
        # The Python clients send these two headers in this order.
        request = request.with_headers(
            f"Idempotency-Key: {TOKEN}", f"Hraftd-Since: {SINCE}"
        )
        since = ask(port, "GET", "/status")["last_applied"]
        return run_wrk(port, request, workload, since)


def _request(kind: Kind, value: str) -> Request:
    path = f"/key/{KEY}"
    match kind:
        case Kind.WRITE:
            return Request("POST", "/key", "{", f'"{KEY}": "{value}"', "}")
        case Kind.PUT:
            return Request("PUT", path, item=value)
        case Kind.PUT_WITH_TTL:
            return Request("PUT", f"{path}?ttl={TTL_SECONDS}", item=value)
        case Kind.CREATE:
            return Request("PUT", path, item=value, headers=("If-None-Match: *",))
        case Kind.DELETE:
            # The response is {"index": 7, "deleted": true}.
            return Request("DELETE", path, expected="true")
        case Kind.TRANSACTION:
            condition = f'{{"key": "{KEY}", "exists": true}}'
            operation = f'{{"set": "{KEY}", "value": "{value}"}}'
            body = f'{{"if": [{condition}], "then": [{operation}]}}'
            return Request("POST", "/txn", item=body, expected='"then"')
        case Kind.LIST:
            page = f"/key?prefix={PREFIX}&limit={PAGE_KEYS}"
            return Request("GET", page, expected='"value"', expected_count=PAGE_KEYS)
        case Kind.LOCAL_READ:
            return Request("GET", f"{path}?level=local")
        case Kind.LEASE_READ:
            return Request("GET", f"{path}?level=lease")
        case Kind.LINEARIZABLE_READ:
            return Request("GET", f"{path}?level=linearizable")
        case Kind.GATEWAY_PUT | Kind.GATEWAY_TRANSACTION | Kind.GATEWAY_READ:
            return gateway_request(kind, value)
        case (
            Kind.UPDATE
            | Kind.BULK
            | Kind.BULK_CREATE
            | Kind.REPLAY
            | Kind.PUT_ONCE
            | Kind.WATCH
            | Kind.RENEW
            | Kind.PAGES
            | Kind.PAGES_WITH_WRITES
            | Kind.RANGE
            | Kind.RANGE_ONCE
            | Kind.LAST_KEY
            | Kind.COUNT
        ):
            raise NotImplementedError(kind)
        case _:
            assert_never(kind)
