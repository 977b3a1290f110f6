"""Runs members with ``hraftd-etcd``, and operates them as etcd's manual says."""

import json
import re
import ssl
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import TYPE_CHECKING, Any

import pytest

from tests.integration.programs import attempt, eventually
from tests.security.authority import Authority
from tests.tools.ports import free_port
from tests.tools.processes import Program, command, environment, until
from tests.tools.spelling import native_options_in

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

COMMAND = [sys.executable, "-c", "from hraftd.cli.etcd.command import main; main()"]
READY = "ready to serve client requests"


class EtcdCommandCluster:
    """The flags and certificates of some members; ``start`` runs one of them."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory, self._stack = directory, stack
        self.programs: list[Program] = []
        self.peer = {name: free_port() for name in "abcd"}
        self.client = {name: free_port() for name in "abcd"}
        self.authorities = {name: Authority(name) for name in ("client", "peer", "odd")}
        for name, authority in self.authorities.items():
            (directory / f"{name}.ca").write_bytes(authority.pem)
            (directory / f"{name}.pem").write_bytes(authority.issue(["localhost"]))

    def start(
        self,
        name: str,
        *more: str,
        members: str = "abc",
        scheme: str = "https",
        **variables: str,
    ) -> Program:
        peers = {it: f"{scheme}://localhost:{self.peer[it]}" for it in members}
        line = [
            f"--name={name}",
            f"--listen-peer-urls={peers[name]}",
            f"--listen-client-urls={scheme}://localhost:{self.client[name]}",
            f"--initial-cluster={','.join(map('='.join, peers.items()))}",
        ]
        if scheme == "https":
            for prefix, kind in (("--", "client"), ("--peer-", "peer")):
                path = self.directory / kind
                line += [f"{prefix}{it}-file={path}.pem" for it in ("cert", "key")]
                line.append(f"{prefix}trusted-ca-file={path}.ca")
        (self.directory / name).mkdir(exist_ok=True)
        program = Program(
            self.directory / name, line=[*COMMAND, *line, *more], environment=variables
        )
        self.programs.append(program)
        return self._stack.enter_context(program.running())

    def tls(self, kind: str | None) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        for name in ("client", "peer"):
            context.load_verify_locations(self.directory / f"{name}.ca")
        if kind is not None:
            context.load_cert_chain(self.directory / f"{kind}.pem")
        return context

    def members(self, name: str, tls: ssl.SSLContext | None) -> dict[str, Any]:
        status, body = ask(self.client[name], tls, "/v3/cluster/member/list", "{}")
        listed = json.loads(body)["members"] if status == 200 else []
        started = [it for it in listed if it.get("clientURLs")]
        return {it["name"]: it for it in started if not it.get("isLearner")}

    def hraftd(self, *words: str) -> str:
        variables = {
            "HRAFTD_ENDPOINTS": f"https://localhost:{self.client['b']}",
            "HRAFTD_CA": "client.ca",
            "HRAFTD_CLIENT_CERT": "client.pem",
        }
        return subprocess.check_output(
            [command("hraftd"), *words],
            env=environment(variables),
            cwd=self.directory,
            text=True,
        )


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[EtcdCommandCluster]:
    with ExitStack() as stack:
        yield (cluster := EtcdCommandCluster(tmp_path, stack))
    for program in cluster.programs:
        assert not native_options_in(program.log), program.log


def ask(
    port: int, tls: ssl.SSLContext | None, path: str, body: str | None = None
) -> tuple[int, bytes]:
    """Return a response's status and body; the status is 0 if there is no response."""
    connection = HTTPConnection("localhost", port, timeout=10)
    if tls is not None:
        connection = HTTPSConnection("localhost", port, timeout=10, context=tls)
    with closing(connection), suppress(OSError, HTTPException):
        connection.request("GET" if body is None else "POST", path, body)
        response = connection.getresponse()
        return response.status, response.read()
    return 0, b""


def until_logged(text: str, *programs: Program) -> None:
    until(lambda: all(text in program.log for program in programs), text)


class Operator:
    """Follows etcd's procedures."""

    def __init__(self, cluster: EtcdCommandCluster) -> None:
        self.cluster = cluster
        self.nodes = {"a": cluster.start("a", members="a", scheme="http")}

    def line(self, node: str, *words: str) -> list[str]:
        endpoint = f"--endpoints=127.0.0.1:{self.cluster.client[node]}"
        return ["etcdctl", endpoint, "--command-timeout=30s", *words]

    def run(self, node: str, *words: str) -> str:
        done = attempt(self.line(node, *words))
        assert done.returncode == 0
        return done.stdout

    def ids(self, node: str) -> dict[str, str]:
        """Return the ids of the voters that have started, by name."""
        listed = eventually(self.line(node, "member", "list"))
        rows = re.findall(r"(\w+), started, (\w+),.*, false", listed)
        return {name: number for number, name in rows}

    def add(self, node: str, name: str, *options: str) -> tuple[str, list[str]]:
        """Add a member; return its id, and the flags that etcdctl prints for it."""
        url = f"--peer-urls=http://localhost:{self.cluster.peer[name]}"
        printed = self.run(node, "member", "add", name, url, *options)
        flags = [
            f"--{flag.lower().replace('_', '-')}={value}"
            for flag, value in re.findall(r'ETCD_(\w+)="(.*)"', printed)
        ]
        return printed.split()[1], flags

    def start(self, name: str, flags: list[str]) -> Program:
        node = self.cluster.start(name, *flags, members=name, scheme="http")
        self.nodes[name] = node
        return node


def hraftd(directory: Path, *words: str, **variables: str) -> Any:
    line = [command("hraftd"), *words]
    return subprocess.run(
        line, cwd=directory, env=environment(variables), capture_output=True, text=True
    )
