"""etcdctl and CoreDNS work with hraftd unchanged, even when the leader is killed."""

import json
import signal
import socket
import sys
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPSConnection
from itertools import product
from typing import TYPE_CHECKING, Any

import pytest
from twisted.names import dns

from hraftd.security.contexts import for_clients
from tests.tools.nodes import leader_among
from tests.tools.ports import free_port
from tests.tools.processes import until
from tests.tools.users import add_user

from .programs import Etcdctl, background, eventually, kill_leader, needs
from .releases import upgrade

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster
    from tests.tools.processes import Program

pytestmark = [pytest.mark.release, needs("etcdctl", "etcd")]


def printed(program: Program, word: str) -> list[str]:
    """Wait until a program prints a word, and return its output without its log."""
    until(lambda: word in program.log.split(), f"{program.line} prints {word}")
    lines = [line for line in program.log.splitlines() if not line.startswith("{")]
    return " ".join(lines).split()


@pytest.mark.every_change
def test_etcdctl_uses_keys_and_transactions(trio: list[NodeProcess]) -> None:
    etcdctl = Etcdctl(trio)
    first = etcdctl.put("ctl/a", "1")
    assert etcdctl.run("put", "ctl/a", "2", "--prev-kv") == ["OK", "ctl/a", "1"]
    etcdctl.put("ctl/b", "3")
    assert etcdctl.run("get", "ctl/", "--prefix") == ["ctl/a", "2", "ctl/b", "3"]
    assert etcdctl.run("del", "ctl/a") == ["1"]
    assert etcdctl.run("get", "ctl/", "--prefix", "--rev", first) == ["ctl/a", "1"]

    txn = 'value("ctl/b") = "3"\n\nput ctl/b 4\n\nget ctl/b\n\n'
    assert etcdctl.run("txn", given=txn) == ["SUCCESS", "OK"]
    assert etcdctl.run("txn", given=txn) == ["FAILURE", "ctl/b", "4"]


def test_etcdctl_shows_the_members_and_what_to_use_instead(
    trio: list[NodeProcess],
) -> None:
    etcdctl = Etcdctl(trio)
    members = json.loads(eventually(etcdctl.line("member", "list", "-w", "json")))
    assert {each["name"] for each in members["members"]} == {node.id for node in trio}
    error = etcdctl.error("user", "list")
    assert "Unimplemented" in error
    assert "use hraftd user" in error


@pytest.mark.every_change
def test_etcdctl_watch_and_lease_outlive_the_leader(
    trio: list[NodeProcess], tmp_path: Path
) -> None:
    etcdctl = Etcdctl(trio)
    lease = etcdctl.run("lease", "grant", "600")[1]
    etcdctl.run("put", "ctl-leased", "x", "--lease", lease)
    first = etcdctl.put("ctl-watched", "before")
    words = "watch", "ctl-watched", "--rev", first, "--prev-kv"
    with ExitStack() as stack:
        # One watch for each node, so that one of them certainly loses its connection.
        watches = [
            stack.enter_context(
                background(tmp_path / node.id, Etcdctl([node]).line(*words))
            )
            for node in trio
        ]
        for watch in watches:
            printed(watch, "before")
        killed = kill_leader(trio)
        # The condition makes a retry harmless.
        txn = 'value("ctl-watched") = "before"\n\nput ctl-watched after\n\n\n'
        etcdctl.run("txn", given=txn)
        killed.start()
        for watch in watches:
            assert printed(watch, "after") == [
                *("PUT", "ctl-watched", "before"),
                *("PUT", "ctl-watched", "before", "ctl-watched", "after"),
            ]

    assert etcdctl.run("lease", "keep-alive", "--once", lease)[-1] == "TTL(600)"
    *_, keys = etcdctl.run("lease", "timetolive", "--keys", lease)
    assert keys == "keys([ctl-leased])"
    etcdctl.run("lease", "revoke", lease)
    assert etcdctl.run("get", "ctl-leased") == []


@pytest.mark.parametrize(
    "words", [("lock", "ctl-lock", "--ttl=60"), ("elect", "ctl-elect", "me")]
)
def test_etcdctl_holder_keeps_its_place_when_the_leader_dies(
    trio: list[NodeProcess], tmp_path: Path, words: tuple[str, ...]
) -> None:
    etcdctl, prefix = Etcdctl(trio), f"{words[1]}/"

    def queue() -> list[str]:
        return etcdctl.run("get", prefix, "--prefix", "--keys-only", "--sort-by=CREATE")

    # As with etcd, these commands exit if a write fails, so they use a node that stays.
    leader = leader_among(trio)
    line = Etcdctl([node for node in trio if node is not leader]).line(*words)
    with background(tmp_path / "holder", line) as holder:
        [first] = until(queue, "the holder has a key")
        printed(holder, first)
        with background(tmp_path / "waiter", line) as waiter:
            [second] = until(lambda: queue()[1:], "the waiter has a key")
            leader.kill()
            etcdctl.put("ctl-failover", "done")
            assert queue() == [first, second]
            assert second not in waiter.log
            holder.send(signal.SIGTERM)
            printed(waiter, second)
            assert queue() == [second]


@pytest.mark.usefixtures("as_tls_admin")
def test_etcdctl_logs_in_with_a_password_over_tls(
    processes: ProcessCluster, secure_directory: Path
) -> None:
    password = add_user(secure_directory, "app", ["write:etcd/"])
    reader = add_user(secure_directory, "reader", ["read:etcd/"])
    nodes = processes.cluster(3, options=("--secure", str(secure_directory)))

    def logged_in(*options: str) -> Etcdctl:
        return Etcdctl(nodes, (f"--cacert={secure_directory / 'ca.pem'}", *options))

    etcdctl = logged_in(f"--user=app:{password}")
    etcdctl.put("a", "1")
    assert "permission denied" in logged_in(f"--user=reader:{reader}").error("del", "a")
    assert "user name is empty" in logged_in().error("get", "a")
    kill_leader(nodes)
    etcdctl.put("b", "2")
    assert etcdctl.run("get", "a", "c") == ["a", "1", "b", "2"]
    assert "authentication failed" in logged_in("--user=app:wrong").error("get", "a")


@pytest.mark.usefixtures("as_tls_admin")
def test_tokens_work_at_every_node_throughout_an_upgrade(
    processes: ProcessCluster, secure_directory: Path, released: Path
) -> None:
    login = {"name": "app", "password": add_user(secure_directory, "app", ["write"])}
    options = "--secure", str(secure_directory)
    nodes = processes.cluster(
        3, options=options, prefix=(sys.executable, str(released))
    )
    context = for_clients((secure_directory / "ca.pem").read_bytes())

    def call(node: NodeProcess, method: str, fields: object, token: str = "") -> Any:
        headers = {"Authorization": token} if token else {}
        with closing(HTTPSConnection(node.http, context=context)) as connection:
            connection.request("POST", f"/v3/{method}", json.dumps(fields), headers)
            response = connection.getresponse()
            assert response.status != 401
            return response.status == 200 and json.load(response)

    tokens: set[str] = set()
    for upgraded in nodes:
        upgrade(upgraded)
        tokens |= {call(node, "auth/authenticate", login)["token"] for node in nodes}
        for node, token in product(nodes, tokens):
            until(partial(call, node, "kv/put", {"key": "YQ=="}, token), "a put works")
    assert [token.startswith("hraftd1.") for token in tokens] == [True]


def resolve(port: int, name: str) -> list[str] | None:
    """Return a name's IPv4 addresses, or ``None`` if the DNS server cannot tell."""
    message = dns.Message()
    message.addQuery(name.encode(), dns.A)
    with socket.socket(type=socket.SOCK_DGRAM) as connection:
        connection.settimeout(10)
        connection.connect(("127.0.0.1", port))
        try:
            connection.send(message.toStr())
            response = connection.recv(4096)
        except OSError:
            return None
    message.fromStr(response)
    if message.rCode not in (dns.OK, dns.ENAME):
        return None
    return sorted(answer.payload.dottedQuad() for answer in message.answers)


@needs("coredns", "coredns")
def test_coredns_serves_current_records(
    trio: list[NodeProcess], tmp_path: Path
) -> None:
    etcdctl, port = Etcdctl(trio), free_port()
    endpoints = " ".join(f"http://127.0.0.1:{node.http_port}" for node in trio)
    corefile = tmp_path / "Corefile"
    corefile.write_text(
        f"example.test:{port} {{\n"
        "    bind 127.0.0.1\n"
        "    errors\n"
        "    etcd {\n"
        f"        endpoint {endpoints}\n"
        "    }\n"
        "}\n"
    )

    def addresses() -> list[str]:
        def answered() -> list[list[str]]:
            found = resolve(port, "web.example.test")
            return [] if found is None else [found]

        found: list[str] = until(answered, "CoreDNS answers")[0]
        return found

    web = "/skydns/test/example/web"
    with background(tmp_path / "coredns", ["coredns", "-conf", str(corefile)]):
        assert addresses() == []
        etcdctl.put(f"{web}/one", '{"host": "192.0.2.1"}')
        etcdctl.put(f"{web}/two", '{"host": "192.0.2.2"}')
        assert addresses() == ["192.0.2.1", "192.0.2.2"]
        kill_leader(trio)
        etcdctl.run("del", f"{web}/one")
        assert addresses() == ["192.0.2.2"]
