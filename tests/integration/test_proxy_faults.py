"""
Each proxy in ``conf/`` meets the same faults, in front of a secure cluster.

Every write claims a key of its own, on condition that the key is missing. So a failed
condition can only mean that the proxy has repeated the write.
"""

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPException, HTTPSConnection
from itertools import count
from threading import Event
from typing import TYPE_CHECKING

import pytest

from hraftd import Client
from hraftd.security.contexts import for_clients
from tests.security.authority import Authority
from tests.tools.nodes import leader_among
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, Program, until
from tests.tools.proxies import PROXIES, command_line, configuration, program_at
from tests.tools.users import add_user

from .programs import attempt, background, needs

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = [
    pytest.mark.release,
    pytest.mark.usefixtures("as_tls_admin"),
    pytest.mark.skipif(sys.platform == "win32", reason="needs SIGSTOP"),
    needs("etcdctl", "etcd"),
]

PUBLIC = Authority("public")

#: The outcomes of a request. Any other answer, or none in time, fails the test.
DONE, REFUSED, UNKNOWN = "done", "refused", "unknown"
#: Like ``REFUSED``, but the 503 is the proxy's own.
NO_NODE = "no node"

#: Too large for nginx to keep in memory, so it has to repeat this body from a file.
LARGE = "x" * 20_000


class Clients:
    """Sends requests through a proxy, without retries, and records their outcomes."""

    def __init__(self, port: int, ca: Path, password: str) -> None:
        self._port = port
        self._password = password
        self._numbers = count()
        #: The outcome of each claim, by its key.
        self.claims: dict[str, str] = {}
        self.etcd_claims: dict[str, str] = {}
        self.etcdctl = [
            "etcdctl",
            f"--endpoints=https://localhost:{port}",
            f"--cacert={ca}",
            f"--user=app:{password}",
            f"--dial-timeout={DEADLINE}s",
            f"--command-timeout={DEADLINE}s",
        ]

    def send(self, method: str, path: str, body: str | None = None, **more: str):
        """Send a request on a new connection, and return the connection."""
        connection = HTTPSConnection(
            "localhost", self._port, timeout=DEADLINE, context=for_clients(PUBLIC.pem)
        )
        headers = {"Authorization": f"Bearer {self._password}", **more}
        connection.request(method, path, body, headers)
        return connection

    def _ask(self, method: str, path: str, body: str | None = None, **more: str) -> str:
        try:
            with closing(self.send(method, path, body, **more)) as connection:
                response = connection.getresponse()
                content = response.read()
        except TimeoutError:
            raise
        except (OSError, HTTPException) as error:
            print(method, path, repr(error))
            return UNKNOWN
        if response.status != 200:
            print(method, path, response.status, content)
        assert response.status in (200, 502, 503, 504), content
        if response.status == 503 and b'"code"' not in content:
            return NO_NODE
        return {200: DONE, 503: REFUSED}.get(response.status, UNKNOWN)

    def read(self) -> str:
        return self._ask("GET", "/key?prefix=app/none")

    def claim(self, value: str = "mine") -> str:
        key = f"app/{next(self._numbers)}"
        outcome = self._ask("PUT", f"/key/{key}", value, **{"If-None-Match": "*"})
        self.claims[key] = outcome
        return outcome

    def claim_large(self) -> str:
        return self.claim(LARGE)

    def claim_over_grpc(self) -> str:
        key = f"app/{next(self._numbers)}"
        txn = f'version("{key}") = "0"\n\nput {key} mine\n\n\n'
        done = attempt([*self.etcdctl, "txn"], txn)
        assert "FAILURE" not in done.stdout
        assert "deadline exceeded" not in done.stderr
        self.etcd_claims[key] = UNKNOWN if done.returncode else DONE
        return self.etcd_claims[key]

    @property
    def kinds(self) -> list[Callable[[], str]]:
        return [self.read, self.claim, self.claim_large, self.claim_over_grpc]

    def all_succeed(self) -> bool:
        """Return whether each kind of request succeeds once for each node."""
        return all(ask() == DONE for ask in self.kinds for _ in range(3))


@contextmanager
def load(*kinds: Callable[[], str], pause: float = 0.05) -> Iterator[list[str]]:
    """Repeat each kind of request in a thread, and collect the outcomes."""
    outcomes, finished = [], Event()

    def repeat(ask: Callable[[], str]) -> None:
        while not finished.wait(pause):
            outcomes.append(ask())

    with ThreadPoolExecutor(len(kinds)) as pool:
        threads = [pool.submit(repeat, ask) for ask in kinds]
        try:
            yield outcomes
        finally:
            finished.set()
        for thread in threads:
            thread.result()


def until_ready(node: NodeProcess) -> None:
    until(lambda: node.ask("GET", "/readyz").status == 200, f"{node.id} is ready")


def restart_all(nodes: list[NodeProcess], clients: Clients) -> list[str]:
    """Restart each node in turn, and return the outcomes of the HTTP requests."""
    with (
        load(clients.read, clients.claim) as outcomes,
        load(clients.claim_over_grpc),
    ):
        for node in nodes:
            node.stop()
            until_ready(node.start())
    return outcomes


def kill_follower(nodes: list[NodeProcess], clients: Clients) -> None:
    """Kill a follower after the leader has applied a write that it forwarded."""

    def loses_a_response() -> set[str]:
        leader = leader_among(nodes)
        victim = next(node for node in nodes if node is not leader)
        earlier = set(clients.claims)
        with load(*[clients.claim] * 12, pause=0) as outcomes:
            until(lambda: len(outcomes) > 50, "writes are under way")
            victim.kill()
        until(clients.all_succeed, "the other nodes serve all requests")
        until_ready(victim.start())
        in_doubt = keys_with(UNKNOWN, clients.claims) - earlier
        return {key for key in in_doubt if leader.get(key)}

    until(loses_a_response, "an applied write gets no answer", 5 * DEADLINE)


def kill_leader(nodes: list[NodeProcess], clients: Clients) -> None:
    leader = leader_among(nodes)
    with load(*clients.kinds) as outcomes:
        until(lambda: len(outcomes) > 10, "requests are under way")
        leader.kill()
        until(clients.all_succeed, "the other nodes serve all requests")
    until_ready(leader.start())


def hang_follower(nodes: list[NodeProcess], clients: Clients) -> None:
    """Suspend a follower. Every request must get an answer, and its watches end."""
    leader = leader_among(nodes)
    victim = next(node for node in nodes if node is not leader)

    def watchers() -> str:
        metrics = victim.ask("GET", "/metrics").body.decode()
        return metrics.split("\nhraftd_watchers ")[1].split()[0]

    with ExitStack() as stack:

        def watch_at_victim():
            before = watchers()
            connection = clients.send("GET", "/watch?prefix=app/none")
            response = stack.enter_context(closing(connection)).getresponse()
            assert response.status == 200
            return response if watchers() != before else None

        watch = until(watch_at_victim, "a watch reaches the follower")
        # This fills the proxy's pools of connections.
        until(clients.all_succeed, "all nodes serve requests")
        with victim.suspended(), load(*clients.kinds):
            with suppress(HTTPException, ConnectionError):
                watch.read()
            until(clients.all_succeed, "the other nodes serve all requests")
    until_ready(victim)


def keys_with(outcome: str, claims: dict[str, str]) -> set[str]:
    return {key for key in claims if claims[key] == outcome}


def until_watched(watch: Program, keys: set[str]) -> None:
    """Wait until etcdctl has shown these keys. Only a long election may end it."""

    def has_all() -> bool:
        if not watch.is_running:
            assert "no leader" in "".join(watch.log.splitlines()[-2:])
            watch.launch()
        return keys <= set(watch.log.split())

    until(has_all, "etcdctl sees all")


@pytest.mark.parametrize("name", PROXIES)
def test_proxy_gives_true_answers_while_nodes_restart_die_and_hang(
    name: str, processes: ProcessCluster, secure_directory: Path, tmp_path: Path
) -> None:
    if program_at(program := PROXIES[name][0]) is None:
        pytest.skip(f"needs {program}; in Debian: apt install {program}")
    password = add_user(secure_directory, "app", ["write:app/", "write:etcd/"])
    ca, certificate = tmp_path / "public.pem", secure_directory / "http.pem"
    ca.write_bytes(PUBLIC.pem)
    certificate.touch(0o600)
    certificate.write_bytes(PUBLIC.issue(["localhost"]))
    options = ("--secure", str(secure_directory), "--on-follower", "forward")
    # A busy machine must not cause an election during a rolling restart.
    nodes = processes.cluster(3, options=(*options, "--election-timeout", "2s"))
    port, ports = free_port(), [node.http_port for node in nodes]
    text = configuration(name, port, ports, secure_directory / "ca.pem", certificate)
    clients = Clients(port, ca, password)
    watch_line = [*clients.etcdctl, "watch", "--prefix", "app/", "--rev=1"]
    with (
        Program(tmp_path / "proxy", line=command_line(name, text, tmp_path)).running(),
        Client(f"https://localhost:{port}", ca=ca, user=f"app:{password}") as client,
    ):
        until(lambda: clients.read() == DONE, "the proxy passes requests on")
        assert clients.all_succeed()
        with (
            client.mirror("app/") as mirror,
            background(tmp_path / "watch", watch_line) as etcd_watch,
        ):
            outcomes = restart_all(nodes, clients)
            # An HTTP proxy may reuse a connection just as the node closes it.
            assert outcomes.count(UNKNOWN) <= (0 if "tcp" in name else len(nodes))
            # A node that restarts between two health checks may itself refuse a few.
            assert NO_NODE not in outcomes
            for fault in kill_follower, kill_leader:
                fault(nodes, clients)
                until(clients.all_succeed, "the cluster has recovered")
            until_watched(etcd_watch, keys_with(DONE, clients.etcd_claims))
            hang_follower(nodes, clients)
            mirror.wait_for(client.set("app/last", "", timeout=DEADLINE))
            assert keys_with(DONE, clients.claims) <= set(mirror)
            for refusal in REFUSED, NO_NODE:
                assert not keys_with(refusal, clients.claims) & set(mirror)
