"""etcd's users on real nodes, and beside a real etcd."""

import shutil
import subprocess
import sys
from collections import Counter
from contextlib import contextmanager
from random import Random
from typing import TYPE_CHECKING, Any

import pytest

from hraftd import Client
from tests.etcd_api import b64, kv
from tests.integration.etcd_command import (
    READY,
    EtcdCommandCluster,
    cluster,
    hraftd,
    until_logged,
)
from tests.tools.ports import free_port
from tests.tools.processes import Program, command, until
from tests.tools.seeds import SEED

from .etcd_users import Members, enabling, log_in, send
from .programs import eventually, needs
from .releases import RELEASED, unpack

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.release

__all__ = ["cluster"]

#: The last release that lacks etcd's users.
WITHOUT_USERS = "1.0.0"

KEY = {"key": b64("app/key")}
STALE_READ = {**KEY, "serializable": True}


@contextmanager
def etcd(directory: Path, peer: str) -> Iterator[int]:
    """Run etcd on ``directory/data``, and yield its port."""
    port = free_port()
    client = f"http://127.0.0.1:{port}"
    line = ["etcd", "--name=etcd", "--data-dir=data", f"--initial-cluster=etcd={peer}"]
    line += [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
    line += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
    with Program(directory, line=[*line, "--bcrypt-cost=4"]).running():
        until(lambda: send(port, "/health")[0] == 200, "etcd is healthy")
        yield port


def random_call(rng: Random) -> tuple[str, dict[str, Any]]:
    """Return a call that leaves root's password and role alone."""
    user, role = (rng.choice(("ann", "ann", "bob", "bob", "")) for _ in range(2))
    key, end = rng.choice("abc"), rng.choice(("", "", "b", "c", "d", "\0"))
    keys = {"key": b64(key), "range_end": b64(end)}
    # If two permissions begin with the same key, etcd may add one instead of replacing
    # it.
    first, end = rng.choice(
        (("a", "c"), ("b", ""), ("c", "\0"), ("0", "b"), ("z", "b"))
    )
    granted = {"key": b64(first), "range_end": b64(end)}
    permission = {"permType": rng.choice(("READ", "WRITE", 2)), **granted}
    lease = {"ID": str(rng.randint(1, 3))}
    calls = [
        (3, "auth/user/add", {"name": user, "password": "password"}),
        (0.3, "auth/user/delete", {"name": rng.choice((user, "root"))}),
        (0.5, "auth/user/changepw", {"name": user, "password": "password"}),
        (4, "auth/user/grant", {"user": user, "role": role}),
        (1, "auth/user/revoke", {"name": user, "role": role}),
        (0.3, "auth/user/revoke", {"name": "root", "role": "root"}),
        # etcd takes an anonymous client that asks for "" to be asking for itself.
        (1, "auth/user/get", {"name": user or "root"}),
        (1, "auth/user/list", {}),
        (3, "auth/role/add", {"name": role}),
        (0.5, "auth/role/delete", {"role": rng.choice((role, "root"))}),
        (5, "auth/role/grant", {"name": role, "perm": permission}),
        (0.3, "auth/role/grant", {"name": role}),
        (2, "auth/role/revoke", {"role": role, **granted}),
        (2, "auth/role/get", {"role": role}),
        (1, "auth/role/list", {}),
        (4, "kv/range", keys),
        (4, "kv/put", kv(key, prev_kv=rng.random() < 0.3, lease=rng.randint(0, 1))),
        (2, "kv/deleterange", {**keys, "prev_kv": rng.random() < 0.3}),
        (2, "kv/txn", {"compare": [keys], "failure": [{"request_put": kv("b")}]}),
        (1, "lease/grant", {**lease, "TTL": 999}),
        (1, "lease/revoke", lease),
    ]
    [(_, method, fields)] = rng.choices(calls, [weight for weight, *_ in calls])
    return method, fields


def outcome(method: str, status: int, content: dict[str, Any]) -> object:
    """Return what must be equal: an error, or a response's users and roles."""
    if status != 200:
        return content["code"], content["message"]
    return {**content, "header": None} if method.startswith("auth/") else "served"


@needs("etcd", "etcd")
def test_random_calls_get_the_same_responses_as_from_etcd(
    cluster: EtcdCommandCluster, tmp_path: Path
) -> None:
    version = subprocess.check_output(["etcd", "--version"], text=True)
    if "Version: 3.4" in version:
        pytest.skip("etcd 3.4 checks fewer rights; see benchmarks/README.rst for 3.5")
    until_logged(READY, cluster.start("a", members="a", scheme="http"))
    rng, seen = Random(SEED), Counter[str]()
    with etcd(tmp_path / "etcd", f"http://127.0.0.1:{free_port()}") as port:
        ports = port, cluster.client["a"]

        def compare(method: str, fields: object, tokens: list[Any]) -> bool:
            answers = [
                send(it, f"/v3/{method}", fields, token)
                for it, token in zip(ports, tokens, strict=True)
            ]
            theirs, ours = (outcome(method, *it) for it in answers)
            assert ours == theirs, (method, fields, tokens)
            seen[answers[0][1].get("message", "served")] += 1
            return answers[0][0] == 200

        tokens = {None: [None, None]}
        for method, fields in [("auth/enable", {}), *enabling("app", "app/")]:
            compare(method, fields, tokens[None])
        tokens["root"] = [log_in(it, "root") for it in ports]
        for _ in range(1500):
            method, fields = random_call(rng)
            is_managed = method.startswith("auth/") and rng.random() < 0.8
            user = "root" if is_managed else rng.choice([*tokens])
            is_done = compare(method, fields, tokens[user])
            is_new_password = is_done and "password" in fields
            if is_new_password and (fields["name"] not in tokens or rng.random() < 0.8):
                name = fields["name"]
                tokens[name] = [log_in(it, name, "password") for it in ports]
    assert min(seen["served"], seen["etcdserver: permission denied"]) > 100, seen
    assert len(seen) > 12, seen


@needs("etcd", "etcd")
@needs("etcdctl", "etcd")
def test_users_move_from_etcd_to_three_nodes_and_back(
    cluster: EtcdCommandCluster, tmp_path: Path
) -> None:
    def save(port: int, file: str) -> None:
        endpoint = f"--endpoints=127.0.0.1:{port}"
        line = ["etcdctl", endpoint, "--user=root:root", "snapshot", "save"]
        eventually([*line, str(tmp_path / file)])

    def restore(file: str, name: str, data: Path, peers: dict[str, str]) -> None:
        members = ",".join(map("=".join, peers.items()))
        line = [shutil.which("etcdutl") or "etcdctl", "snapshot", "restore"]
        line += [str(tmp_path / file), f"--name={name}", f"--data-dir={data}"]
        line += [f"--initial-advertise-peer-urls={peers[name]}"]
        eventually([*line, f"--initial-cluster={members}"])

    def check(port: int, value: str) -> str:
        token = log_in(port, "app")
        [found] = send(port, "/v3/kv/range", KEY, token)[1]["kvs"]
        assert found["value"] == b64(value)
        assert send(port, "/v3/kv/range", KEY)[0] == 400
        assert send(port, "/v3/kv/put", kv("other"), token)[0] == 403
        return token

    peer = f"http://127.0.0.1:{free_port()}"
    with etcd(tmp_path / "old", peer) as port:
        for method, fields in [
            ("kv/put", kv("app/key", "1")),
            *enabling("app", "app/"),
        ]:
            assert send(port, f"/v3/{method}", fields)[0] == 200
        save(port, "old.db")
    peers = {it: f"http://localhost:{cluster.peer[it]}" for it in "abc"}
    for name in peers:
        restore("old.db", name, tmp_path / name / f"{name}.etcd", peers)
    nodes = Members(cluster)
    [token] = {check(nodes.ports[name], "1") for name in peers}

    nodes.root = log_in(nodes.port, "root")
    nodes.call("auth/user/add", name="newcomer", password="newcomer")
    nodes.kill_leader()
    put = "/v3/kv/put", kv("app/key", "2"), token
    until(lambda: send(nodes.port, *put)[0] == 200, "the token outlasts the leader")
    save(nodes.port, "new.db")
    restore("new.db", "etcd", tmp_path / "new" / "data", {"etcd": peer})
    with etcd(tmp_path / "new", peer) as port:
        check(port, "2")
        assert log_in(port, "newcomer")


def test_no_other_command_line_opens_a_data_directory(
    cluster: EtcdCommandCluster,
    tmp_path: Path,
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    nodes = Members(cluster)
    nodes.call("kv/put", **kv("app/key", "secret"))
    nodes.enable("app", "app/")
    for program in nodes.programs.values():
        program.kill()
    port, data = free_port(), str(tmp_path / "a" / "a.etcd")
    options = [
        "--id=a",
        f"--haddr=localhost:{port}",
        f"--raddr=localhost:{free_port()}",
    ]

    previous = unpack(WITHOUT_USERS, RELEASED[WITHOUT_USERS], tmp_path_factory)
    assert hraftd(tmp_path, "secure", "secure").returncode == 0
    both = ["--secure", str(tmp_path / "secure"), "--insecure-too"]
    for name, line, reason in (
        ("older", [sys.executable, str(previous), "hraftd"], "upgrade hraftd"),
        ("both", [command("hraftd"), *both], "--insecure-too would bypass"),
    ):
        with Program(tmp_path / name, line=[*line, *options, data]).running() as node:
            assert node.ended() != 0
            assert reason in node.log

    with Program(tmp_path / "own", line=[command("hraftd"), *options, data]).running():
        until(lambda: send(port, "/healthz")[0] == 200, "the node runs")
        for path in ("/key?level=none", "/backup?level=none"):
            assert send(port, path)[0] in (401, 503)


def test_enabling_waits_for_a_member_that_has_missed_the_first_user(
    cluster: EtcdCommandCluster,
) -> None:
    nodes = Members(cluster)
    nodes.call("kv/put", **kv("app/key", "public"))
    leader = nodes.leader()
    frozen = next(name for name in nodes.programs if name != leader)
    nodes.port = nodes.ports[leader]
    with nodes.programs[frozen].suspended():
        *setting_up, _ = enabling("app", "app/")
        for method, fields in setting_up:
            nodes.call(method, **fields)
        status, content = send(nodes.port, "/v3/auth/enable", {})
        assert status == 412
        assert f"because {frozen} may not know" in content["message"]
    until(lambda: send(nodes.port, "/v3/auth/enable", {})[0] == 200, "enabling")
    assert send(nodes.ports[frozen], "/v3/kv/range", STALE_READ)[0] in (400, 503)


def test_tools_log_in_and_a_lost_password_can_be_replaced(
    cluster: EtcdCommandCluster, tmp_path: Path
) -> None:
    nodes = Members(cluster)
    nodes.call("kv/put", **kv("app/key", "1"))
    nodes.enable("app", "app/")
    # It has applied the login's change once it accepts the token.
    until(lambda: send(nodes.ports["c"], "/key", None, nodes.root)[0] == 200, "c")
    nodes.programs["c"].kill()
    token = hraftd(tmp_path, "root-token", "c/c.etcd").stdout.strip()
    change = "/v3/auth/user/changepw", {"name": "root", "password": "new"}, token
    until(lambda: send(nodes.port, *change)[0] in (200, 401), "a new password")
    assert send(nodes.port, "/v3/kv/range", KEY, token)[0] == 401

    address = f"localhost:{nodes.port}"
    variables = {"HRAFTD_ENDPOINTS": address, "HRAFTD_TLS": "off"}
    assert "HRAFTD_USER" in hraftd(tmp_path, "status", **variables).stderr
    assert (
        "Leader"
        in hraftd(tmp_path, "status", HRAFTD_USER="app:app", **variables).stdout
    )
    for user, status in (("app:app", 1), ("root:new", 0)):
        done = hraftd(tmp_path, "backup", "file", HRAFTD_USER=user, **variables)
        assert done.returncode == status, done.stderr
    with Client(address, user="root:new", tls=False) as client:
        assert client.value("etcd/key/app/key").endswith("\n1")
