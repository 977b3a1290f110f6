"""Real nodes that ``hraftd-etcd`` has started, with and without certificates."""

import json
import os
import re
import socket
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection

import pytest

from tests.integration.etcd_command import (
    COMMAND,
    READY,
    EtcdCommandCluster,
    ask,
    cluster,
    until_logged,
)
from tests.tools.ports import free_port
from tests.tools.processes import command, environment, until

__all__ = ["cluster"]

pytestmark = pytest.mark.release

RANGE = "/v3/kv/range", '{"key": "aw=="}'


def test_version_and_help_have_the_lines_that_scripts_look_for() -> None:
    version = subprocess.check_output([*COMMAND, "--version"], text=True)
    assert re.match(r"etcd Version: 3\.6\.\d+\n", version)
    assert "\n  --unsafe-no-fsync\n" in subprocess.check_output(
        [*COMMAND, "-h"], text=True
    )


@pytest.mark.every_change
def test_cluster_with_certificates(cluster: EtcdCommandCluster) -> None:
    probes = free_port()
    a = cluster.start("a", f"--listen-metrics-urls=http://localhost:{probes}")
    b, c = cluster.start("b"), cluster.start("c")
    until_logged(READY, a, b, c)
    client, peer = cluster.tls("client"), cluster.tls("peer")
    until(lambda: len(cluster.members("a", client)) == 3, "three voters")
    listed = cluster.members("a", client)["c"]
    assert listed["clientURLs"] == [f"https://localhost:{cluster.client['c']}"]
    assert listed["peerURLs"] == [f"https://localhost:{cluster.peer['c']}"]

    # Each port admits only the certificates of its own authority.
    for port, own, other in (
        (cluster.client["a"], client, peer),
        (cluster.peer["a"], peer, client),
    ):
        assert ask(port, own, "/status")[0] == 200
        for untrusted in (cluster.tls(None), cluster.tls("odd"), other):
            assert ask(port, untrusted, "/status")[0] == 0
        assert b"speaks TLS" in ask(port, None, "/status")[1]

    for port, tls in ((cluster.peer["a"], peer), (probes, None)):
        for path in ("/key/k", "/backup", "/", "/health/../key/k", "http://a/key/k"):
            assert ask(port, tls, path)[0] == 404
        for path, body in (RANGE, ("/key", '{"k": "v"}'), ("/join?forward", "{}")):
            assert ask(port, tls, path, body)[0] == 404
    assert ask(probes, None, "/status")[0] == 404
    for path in ("/metrics", "/health?serializable=true", "/healthz", "/readyz"):
        assert ask(probes, None, path)[0] == 200
    with socket.create_connection(("localhost", probes), 10) as grpc:
        grpc.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        assert grpc.recv(100).startswith(b"HTTP/1.1 4")

    # A new member that knows only a follower is sent to the leader's peer port.
    status = json.loads(ask(cluster.client["a"], client, "/status")[1])
    follower = status["followers"][0]["id"]
    d = cluster.start("d", "--initial-cluster-state=existing", members=f"{follower}d")
    until_logged(READY, d)
    d.kill()

    cluster.hraftd("set", "k", "v")
    cluster.hraftd("remove", "d")
    cluster.hraftd("backup", "saved")
    assert f"localhost:{cluster.client['c']}" in cluster.hraftd("status")
    assert sorted(cluster.members("b", client)) == ["a", "b", "c"]

    # The diagnosis can tell who is running only if it reaches the peer ports.
    cluster.start(
        "d", "--data-dir=new", "--initial-cluster-state=existing", members="ad"
    )
    until(lambda: len(cluster.members("a", client)) == 4, "four voters")
    b.kill()
    c.kill()
    reason = b"2 of 4 voters can be reached"
    until(lambda: reason in ask(cluster.client["a"], client, "/status")[1], "a reason")
    assert "Traceback" not in a.log + b.log + c.log


def test_command_without_a_certificate_says_how_to_present_one(
    cluster: EtcdCommandCluster,
) -> None:
    until_logged(READY, cluster.start("b", members="b"))
    address = f"localhost:{cluster.client['b']}"
    for variables in ({}, {"HRAFTD_CA": "client.ca", "HRAFTD_USER": "name:password"}):
        refused = subprocess.run(
            [command("hraftd"), "set", "k", "v", "--endpoint", address],
            env=environment(variables),
            cwd=cluster.directory,
            capture_output=True,
            text=True,
        )
        assert "HRAFTD_CLIENT_CERT" in refused.stderr
    cluster.hraftd("set", "k", "v")


def test_majority_forms_a_cluster_without_a_node_that_has_another_token(
    cluster: EtcdCommandCluster,
) -> None:
    odd = cluster.start("a", "--initial-cluster-token=odd", scheme="http")
    b, c = (cluster.start(name, scheme="http") for name in "bc")
    until_logged("differ in --initial-cluster-token", odd, b)
    until_logged(READY, b, c)
    until(lambda: sorted(cluster.members("b", None)) == ["b", "c"], "two members")
    odd.kill()
    until_logged(READY, cluster.start("a", scheme="http"))


def test_peer_is_refused_unless_its_certificate_names_its_host(
    cluster: EtcdCommandCluster,
) -> None:
    other = cluster.directory / "other.pem"
    other.write_bytes(cluster.authorities["peer"].issue(["elsewhere"]))
    cluster.start("a", f"--peer-cert-file={other}", f"--peer-key-file={other}")
    b = cluster.start("b")
    until_logged("not valid for 'localhost'", b)
    assert "check the --peer-* flags" in b.log


def test_restart_keeps_the_peer_url_and_updates_the_client_url(
    cluster: EtcdCommandCluster,
) -> None:
    first = cluster.start("a", "--max-wals=1", members="a", scheme="http")
    until_logged(READY, first)
    assert "--max-wals is ignored" in first.log
    assert ask(cluster.client["a"], None, "/key", '{"k": "v"}')[0] == 200
    first.kill()
    port = cluster.client["a"] = free_port()
    changed = "--initial-cluster=", "--listen-peer-urls=http://localhost:0"
    cluster.start("a", *changed, members="a", scheme="http")
    urls = [f"http://localhost:{port}"]
    until(
        lambda: cluster.members("a", None).get("a", {}).get("clientURLs") == urls,
        "the URL",
    )
    peer_url = f"http://localhost:{cluster.peer['a']}"
    assert cluster.members("a", None)["a"]["peerURLs"] == [peer_url]
    until(lambda: b'"v"' in ask(port, None, "/key/k")[1], "the key")


def test_changed_authority_applies_to_new_connections(
    cluster: EtcdCommandCluster,
) -> None:
    node = cluster.start("a", members="a")
    until_logged(READY, node)
    old, new = cluster.tls("client"), cluster.tls("odd")
    os.replace(cluster.directory / "odd.ca", cluster.directory / "client.ca")
    assert ask(cluster.client["a"], new, *RANGE)[0] == 200
    assert ask(cluster.client["a"], old, *RANGE)[0] == 0
    (cluster.directory / "client.pem").write_text("half a certificate")
    assert ask(cluster.client["a"], new, *RANGE)[0] == 200
    until_logged("still using the previous certificates", node)


@pytest.mark.skipif(sys.platform != "linux", reason="systemd")
@pytest.mark.parametrize("prefix", ["", "@"])
def test_systemd_is_notified_once_the_node_serves(
    cluster: EtcdCommandCluster, prefix: str
) -> None:
    address = f"{prefix}{cluster.directory / 'notify'}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(address.replace("@", "\0"))
        systemd.settimeout(60)
        cluster.start("a", members="ab", scheme="http", NOTIFY_SOCKET=address)
        b = cluster.start("b", members="ab", scheme="http", NOTIFY_SOCKET="missing")
        assert systemd.recv(100) == b"READY=1"
    assert ask(cluster.client["a"], None, "/readyz")[0] == 200
    until_logged("cannot notify systemd", b)


def test_idle_watch_gets_progress_at_the_given_interval(
    cluster: EtcdCommandCluster,
) -> None:
    flag = "--experimental-watch-progress-notify-interval=100ms"
    until_logged(READY, cluster.start("a", flag, members="a", scheme="http"))
    body = '{"create_request": {"key": "aw==", "progress_notify": true}}'
    # The timeout is less than the usual interval.
    with closing(HTTPConnection("localhost", cluster.client["a"], 10)) as connection:
        connection.request("POST", "/v3/watch", body)
        response = connection.getresponse()
        assert b"created" in response.readline()
        for _ in range(3):
            assert list(json.loads(response.readline())["result"]) == ["header"]


def test_advice_replaces_a_member_that_has_lost_its_data(
    cluster: EtcdCommandCluster,
) -> None:
    a, b, c = (cluster.start(name) for name in "abc")
    until_logged(READY, a, b, c)
    client = cluster.tls("client")
    until(lambda: len(cluster.members("b", client)) == 3, "three voters")
    cluster.hraftd("set", "k", "v")
    c.kill()
    c = cluster.start("c", "--data-dir=empty")
    until_logged("with: hraftd remove --endpoint CLIENT_URL c", c)
    cluster.hraftd("remove", "c")
    until(lambda: b'"v"' in ask(cluster.client["c"], client, "/key/k")[1], "the key")
    until(lambda: len(cluster.members("b", client)) == 3, "three voters")
    cluster.hraftd("remove", "a")
    until_logged("and then start it with all members in --initial-cluster", a)


@pytest.mark.parametrize("flag", ["key-file", "peer-trusted-ca-file"])
@pytest.mark.parametrize("file", ["missing", os.devnull])
def test_unusable_file_is_refused(
    cluster: EtcdCommandCluster, flag: str, file: str
) -> None:
    certificate = f"--cert-file={cluster.directory / 'client.ca'}"
    more = [certificate] if flag == "key-file" else []
    node = cluster.start("a", f"--{flag}={file}", *more)
    assert node.ended() == 1
    assert f"--{flag}" in node.log
    assert "Traceback" not in node.log


def test_recovery_behind_client_certificates(cluster: EtcdCommandCluster) -> None:
    a, b, c = map(cluster.start, "abc")
    until_logged(READY, a, b, c)
    a.kill()
    until(
        lambda: ask(cluster.client["b"], cluster.tls("client"), *RANGE)[0] == 200,
        "a leader",
    )
    members = [{"id": "a", "raft": f"localhost:{cluster.peer['a']}"}]
    (cluster.directory / "members.json").write_text(json.dumps(members), "utf-8")

    def recover(*flags: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [command("hraftd"), "recover", "--yes", *flags, "a/a.etcd", "members.json"],
            env=environment(variables),
            cwd=cluster.directory,
            capture_output=True,
            text=True,
            check=False,
        )

    assert "set HRAFTD_CLIENT_CERT" in recover().stderr
    assert "has a leader, so the" in recover(HRAFTD_CLIENT_CERT="client.pem").stderr
    c.kill()
    until(
        lambda: "b has newer data" in recover(HRAFTD_CLIENT_CERT="client.pem").stderr,
        "b has no leader",
    )
    assert recover("--despite-newer", HRAFTD_CLIENT_CERT="client.pem").returncode == 0
    b.kill()
    a = cluster.start("a")
    until(
        lambda: ask(cluster.client["a"], cluster.tls("client"), *RANGE)[0] == 200,
        "a leads",
    )


def test_reported_version_follows_its_flag(cluster: EtcdCommandCluster) -> None:
    node = cluster.start("a", "--etcd-version=3.5.30", members="a", scheme="http")
    until_logged(READY, node)
    port = cluster.client["a"]
    versions = json.loads(ask(port, None, "/version")[1])
    assert versions == {"etcdserver": "3.5.30", "etcdcluster": "3.5.0"}
    status = json.loads(ask(port, None, "/v3/maintenance/status", "{}")[1])
    assert (status["version"], status.get("storageVersion")) == ("3.5.30", None)
