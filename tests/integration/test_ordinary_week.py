"""
A week of routine work on a secure cluster fails no call, even without retries.

``HRAFTD_RESTARTS`` sets the number of rolling restarts.
"""

import os
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count, cycle
from pathlib import Path
from threading import Event

import pytest

from hraftd.client.blocking import Client
from hraftd.security.directory import make_directory
from tests.cli import real
from tests.tools.nodes import Connection, leader_among
from tests.tools.processes import DEADLINE, Program, until
from tests.tools.users import add_user

from .secure import ATTENTIVE, run, shown, status_of

GOPATH = Path("/usr/share/gocode")

pytestmark = [
    pytest.mark.release,
    pytest.mark.usefixtures("as_tls_admin"),
    pytest.mark.skipif(
        not (shutil.which("go") and (GOPATH / "src/go.etcd.io/etcd/clientv3").is_dir()),
        reason="needs etcd's Go client; in Debian 12: "
        "apt install golang-go golang-etcd-server-dev",
    ),
]

HTTP_REQUESTS = (
    ("POST", "/key", {"http": "1"}),
    ("GET", "/key/http?level=linearizable"),
    ("POST", "/v3/kv/put", {"key": "YQ=="}),
)


def go_client(directory, secure_directory, nodes):
    program, source = directory / "client", Path(__file__).with_name("no_retries.go")
    subprocess.run(
        ["go", "build", "-o", program, source],
        env={**os.environ, "GO111MODULE": "off", "GOPATH": str(GOPATH)},
        check=True,
    )
    files = secure_directory / "ca.pem", directory / "go.crt", directory / "go.key"
    urls = [f"https://{node.http}" for node in nodes]
    return Program(directory / "go", line=[*map(str, (program, *files)), *urls])


def use_http(nodes, done):
    """Stay with a node until it asks the client to leave, and then find a ready one."""
    calls = 0
    for node in cycle(nodes):
        with closing(Connection(node.http_port)) as connection:
            try:
                answer = connection.ask("GET", "/readyz")
            except OSError:
                answer = None
            requests = cycle(HTTP_REQUESTS if answer and answer.status == 200 else ())
            for request in requests:
                if done.is_set() or answer.headers.get("connection") == "close":
                    break
                answer = connection.ask(*request)
                assert answer.status == 200, (request, answer)
                calls += 1
        if done.is_set():
            break
    return calls


def use_python(client, done):
    with client.lock("app/lock", ttl=10) as lock:
        with client.watch("app/n", after=client.set("app/n", "")) as changes:
            for number in count():
                client.set("app/n", str(number))
                assert next(changes).value == str(number)
                if done.is_set():
                    break
        lock.check()
    return number


def until_ready(node):
    until(node.is_voter, f"{node.id} is a voter")
    until(lambda: node.ask("GET", "/readyz").status == 200, f"{node.id} is ready")


def change_users(directory, nodes):
    ca = directory / "ca.pem"

    def until_all_answer(password, status):
        user = f"guest:{password}"
        until(
            lambda: all(status_of(it, ca, user, "guest") == status for it in nodes),
            "the nodes have reloaded the users",
        )

    old, new = (add_user(directory, "guest", ["write:guest"]) for _ in range(2))
    until_all_answer(new, 200)
    run("user", str(directory), "--remove-old", "guest")
    until_all_answer(old, 401)


def renew_certificates(directory, new_authority, nodes):
    def serial_numbers():
        authorities = (directory / "ca.pem").read_bytes()
        return {shown(node, "localhost", authorities) for node in nodes}

    before = serial_numbers()
    (new_authority / "ca.key").replace(directory / "ca.key")
    until(lambda: before.isdisjoint(serial_numbers()), "all have new certificates")


def test_ordinary_week_fails_no_call(processes, secure_directory, tmp_path):
    ca = secure_directory / "ca.pem"
    # Go reads the authorities only once.
    make_directory(new_authority := tmp_path / "new")
    ca.write_bytes(ca.read_bytes() + (new_authority / "ca.pem").read_bytes())
    password = add_user(secure_directory, "app", ["write:app/"])
    add_user(secure_directory, "go", ["write:etcd/"])
    issue = real.command("user", str(secure_directory), "--cert", "go")
    assert real.run_line(issue, cwd=tmp_path).returncode == 0
    options = "--secure", str(secure_directory), "--on-follower", "forward"
    # A busy machine must not cause an election, which would not be planned.
    settings = {"options": (*options, "--election-timeout", "2s"), "prefix": ATTENTIVE}
    nodes = processes.cluster(3, **settings)
    addresses, done = [node.http for node in nodes], Event()

    with (
        go_client(tmp_path, secure_directory, nodes).running() as go,
        Client(addresses, ca=ca, user=f"app:{password}", timeout=DEADLINE) as client,
        ThreadPoolExecutor() as pool,
    ):
        until(lambda: "started" in go.log, "the Go client holds its lock")
        loads = (
            pool.submit(use_http, nodes, done),
            pool.submit(use_python, client, done),
        )
        try:
            assert leader_among(nodes).ask("POST", "/leader", {}).status == 200
            assert nodes[0].ask("GET", "/backup").status == 200
            change_users(secure_directory, nodes)
            renew_certificates(secure_directory, new_authority, nodes)
            for node in nodes * int(os.environ.get("HRAFTD_RESTARTS", "2")):
                node.stop()
                until_ready(node.start())
            until_ready(new := processes.start("node3", join=addresses, **settings))
            (old := leader_among(nodes)).stop()
            assert new.ask("DELETE", f"/nodes/{old.id}").status == 200
        finally:
            done.set()
        go.send(signal.SIGINT)
        calls = [load.result(DEADLINE) for load in loads]
        assert go.ended() == 0, go.log
    assert all(calls)
    assert "FAILED" not in go.log, go.log
    print(go.log.splitlines()[-1], "by gRPC; by HTTP and from Python:", *calls)
