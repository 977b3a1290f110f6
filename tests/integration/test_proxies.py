"""The settings for proxies and Prometheus, on a healthy cluster."""

import json
import re
import sys
from base64 import b64encode
from contextlib import closing, suppress
from functools import partial
from http.client import HTTPConnection, HTTPSConnection
from typing import TYPE_CHECKING, Any

import pytest

from hraftd.client import Refused, VersionedValue
from hraftd.client.blocking import Client
from hraftd.security.contexts import for_clients
from tests.project.pages import blocks, text_of
from tests.security.authority import Authority
from tests.tools.etcd_json import decoded, encoded
from tests.tools.nodes import leader_among
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, Program, until
from tests.tools.proxies import PROXIES, command_line, configuration, program_at
from tests.tools.users import add_user

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

#: An authority that the cluster does not know.
PUBLIC = Authority("public")

#: The source address of clients. Proxies connect from a different one.
CLIENT = ("127.0.0.2", 0)

pytestmark = [
    pytest.mark.release,
    pytest.mark.usefixtures("as_tls_admin"),
    pytest.mark.skipif(sys.platform == "darwin", reason="macOS lacks 127.0.0.2"),
]


def needs(program: str, package: str) -> pytest.MarkDecorator:
    """Skip a test where a program is not installed."""
    return pytest.mark.skipif(
        program_at(program) is None,
        reason=f"needs {program}; in Debian: apt install {package}",
    )


def scrape_settings(nodes: list[NodeProcess], directory: Path) -> str:
    """Return the guide's settings for Prometheus, adapted to these nodes."""
    found = blocks(text_of("docs/guide/production.rst"), "yaml")
    [block] = (one for one in found if "hraftd-ca.pem" in one)
    for number, node in enumerate(nodes):
        block = block.replace(f"10.0.0.1{number}:11000", f"127.0.0.1:{node.http_port}")
    assert "10.0.0." not in block
    return re.sub(r"/etc/\w+/hraftd-ca\.pem", str(directory / "ca.pem"), block)


def settings_of(name: str, port: int, nodes: list[NodeProcess], directory: Path) -> str:
    """Return the configuration of a proxy, which shows the nodes' key."""
    ports = [node.http_port for node in nodes]
    return configuration(
        name, port, ports, directory / "ca.pem", directory / "http.pem"
    )


@pytest.fixture
def passwords(secure_directory: Path) -> dict[str, str]:
    """Return the passwords of two users, by their names."""
    rights = {"app": ["write:app/", "write:etcd/key/app/"], "prometheus": []}
    return {name: add_user(secure_directory, name, rights[name]) for name in rights}


@pytest.fixture
def nodes(
    processes: ProcessCluster, secure_directory: Path, passwords: dict[str, str]
) -> list[NodeProcess]:
    """Return a cluster that has these users and serves a certificate from PUBLIC."""
    (secure_directory / "http.pem").touch(0o600)
    (secure_directory / "http.pem").write_bytes(PUBLIC.issue(["localhost"]))
    options = ("--secure", str(secure_directory), "--on-follower", "forward")
    options += ("--trust-proxy", "127.0.0.1", "--audit-log", "audit")
    # A busy machine must not cause an election during a rolling restart.
    options += ("--election-timeout", "2s")
    nodes = processes.cluster(3, options=options)
    leader_among(nodes)
    return nodes


def addresses(nodes: list[NodeProcess]) -> set[str]:
    """Return the client addresses in the nodes' audit logs."""
    text = "".join((node.directory / "audit").read_text() for node in nodes)
    lines = map(json.loads, text.splitlines())
    return {line["address"] for line in lines if line["keys"] == ["app/x"]}


def use(connect: Callable[[], HTTPConnection], passwords: dict[str, str]) -> None:
    """Probe, write, and watch through a proxy, with hraftd's API and with etcd's."""
    user = f"app:{passwords['app']}".encode()
    headers = {"Authorization": f"Basic {b64encode(user).decode()}"}

    def ask(method: str, path: str, body: str | None = None, **more: str) -> Any:
        connection = connect()
        try:
            connection.request(method, path, body, more)
            answer = connection.getresponse()
            return answer.status, answer.read()
        except OSError:
            return 0, b""
        finally:
            connection.close()

    until(lambda: ask("GET", "/readyz")[0] == 200, "the proxy passes requests on")
    assert ask("PUT", "/key/app/x", "1")[0] == 401
    watching = connect()
    watching.request("GET", "/watch?prefix=app/", headers=headers)
    watch = watching.getresponse()
    assert watch.status == 200
    assert ask("PUT", "/key/app/x", "1", **headers)[0] == 200
    while b'"app/x"' not in (line := watch.readline()):
        assert line
    watching.close()

    # This watch asks for no progress notifications, which could push an event through
    # a proxy that buffers. So such a proxy would make the reads below time out.
    watching = connect()
    creation = encoded({"create_request": {"key": "app/y"}})
    watching.request("POST", "/v3/watch", json.dumps(creation), headers)
    watch = watching.getresponse()
    assert json.loads(watch.readline())["result"]["created"]
    for value in ("1", "2"):
        put = json.dumps(encoded({"key": "app/y", "value": value}))
        assert ask("POST", "/v3/kv/put", put, **headers)[0] == 200
        [event] = decoded(json.loads(watch.readline()))["result"]["events"]
        assert event["kv"]["value"] == value
    watching.close()


@needs("nginx", "nginx-light")
def test_client_works_under_a_path_prefix_of_nginx_that_drops_etags(
    nodes: list[NodeProcess],
    secure_directory: Path,
    passwords: dict[str, str],
    tmp_path: Path,
) -> None:
    """The user may read only some keys, which must not prevent the listing."""
    port = free_port()
    user = b64encode(f"app:{passwords['app']}".encode()).decode()
    text = settings_of("nginx", port, nodes, secure_directory)
    for old, new in {
        " ssl backlog=4096 http2": "",
        "client_max_body_size 8m": "client_max_body_size 1k",
        "location / {": "location /hraftd/ { rewrite ^/hraftd(.*) $1 break;",
        "proxy_http_version 1.1;": (
            "proxy_http_version 1.1; proxy_hide_header ETag; "
            f'proxy_set_header Authorization "Basic {user}";'
        ),
    }.items():
        assert old in text
        text = text.replace(old, new)
    line = command_line("nginx", text, tmp_path)
    with (
        Program(tmp_path / "nginx", line=line).running(),
        Client(f"http://127.0.0.1:{port}/hraftd", timeout=DEADLINE) as client,
    ):
        index = client.set("app/x", "1", ttl=3600)
        value = client.get("app/x", level="linearizable")
        assert value == VersionedValue("1", index)
        assert value.ttl is not None
        with pytest.raises(Refused, match="413 Request Entity Too Large"):
            client.set("app/x", "x" * 2000)


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=needs(it[0], it[0])) for name, it in PROXIES.items()],
)
def test_proxy_passes_on_logins_and_watches(
    name: str,
    nodes: list[NodeProcess],
    secure_directory: Path,
    passwords: dict[str, str],
    tmp_path: Path,
) -> None:
    port = free_port()
    text = settings_of(name, port, nodes, secure_directory)
    connect = partial(
        HTTPSConnection,
        "localhost",
        port,
        timeout=DEADLINE,
        source_address=CLIENT,
        context=for_clients(PUBLIC.pem),
    )
    with Program(tmp_path / "proxy", line=command_line(name, text, tmp_path)).running():
        use(connect, passwords)
        seen = "127.0.0.1" if name == "haproxy-tcp" else CLIENT[0]
        until(lambda: addresses(nodes) == {seen}, "the nodes know where it came from")


@needs("nginx", "nginx-light")
def test_nginx_keeps_its_connections_to_the_nodes(
    nodes: list[NodeProcess], secure_directory: Path, tmp_path: Path
) -> None:
    """Otherwise, every request would cost a node a TLS handshake."""

    def connections() -> float:
        texts = (node.ask("GET", "/metrics").body.decode() for node in nodes)
        pattern = r"\nhraftd_http_connections (\S+)"
        return sum(float(re.search(pattern, text)[1]) for text in texts)

    def probe() -> bool:
        context = for_clients(PUBLIC.pem)
        connection = HTTPSConnection("localhost", port, context=context)
        with closing(connection), suppress(ConnectionRefusedError):
            connection.request("GET", "/healthz")
            return connection.getresponse().status == 200
        return False

    port = free_port()
    text = settings_of("nginx", port, nodes, secure_directory)
    line = command_line("nginx", text, tmp_path)
    with Program(tmp_path / "nginx", line=line).running():
        until(probe, "the proxy passes requests on")
        assert all(probe() for _ in range(30))
        # Each node has one connection from the proxy, and one from this test.
        until(lambda: connections() == 2 * len(nodes), "only the pool is left")


@needs("prometheus", "prometheus")
def test_prometheus_scrapes_all_nodes_and_alerts_when_they_are_down(
    nodes: list[NodeProcess],
    secure_directory: Path,
    passwords: dict[str, str],
    tmp_path: Path,
) -> None:
    """It logs in as a user without any rights."""
    port = free_port()
    password = tmp_path / "password"
    password.write_text(passwords["prometheus"] + "\n")
    text = scrape_settings(nodes, secure_directory)
    configuration = tmp_path / "prometheus.yml"
    rules = text_of("conf/hraftd.rules.yml")
    (tmp_path / "rules.yml").write_text(re.sub(r"(?m)for: \d+.$", "for: 0s", rules))
    configuration.write_text(
        "global: {scrape_interval: 1s, evaluation_interval: 1s}\n"
        "rule_files: [rules.yml]\n"
        + text.replace("/etc/prometheus/hraftd-password", str(password))
    )
    line = (
        program_at("prometheus"),
        f"--config.file={configuration}",
        f"--storage.tsdb.path={tmp_path / 'data'}",
        f"--web.listen-address=127.0.0.1:{port}",
    )

    def ask(what: str) -> dict[str, Any]:
        connection = HTTPConnection("127.0.0.1", port, timeout=DEADLINE)
        try:
            connection.request("GET", f"/api/v1/{what}")
            answer = connection.getresponse()
            return json.loads(answer.read())["data"] if answer.status == 200 else {}
        except ConnectionRefusedError:
            return {}
        finally:
            connection.close()

    def health() -> list[str]:
        return [target["health"] for target in ask("targets").get("activeTargets", ())]

    def is_alarmed() -> bool:
        alerts = ask("alerts")["alerts"]
        return "HraftdNoLeader" in [alert["labels"]["alertname"] for alert in alerts]

    with Program(tmp_path / "prometheus", line=line).running():
        until(lambda: health() == ["up"] * len(nodes), "it has figures of all nodes")
        until(lambda: not is_alarmed(), "all is well")
        for node in nodes:
            node.kill()
        until(is_alarmed, "there is an alarm")
