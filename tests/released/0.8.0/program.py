"""
A program that uses what the manual of 0.8.0 added: ``hraftd-etcd``, the quota, etcd's
probes, alarms and compactions, a client certificate from the environment, and the error
for a lock that its holder enters again.

``python program.py ADDRESS SECURE USER``, for a node of a secure cluster.
"""

import json
import os
import socket
import subprocess
import sys
from base64 import b64encode
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory

from hraftd.client import Failed
from hraftd.client.blocking import Client

ADDRESS, SECURE, USER = sys.argv[1:]


def use_certificate_and_lock():
    folder = Path(SECURE).parent
    variables = {
        "HRAFTD_ENDPOINTS": ADDRESS,
        "HRAFTD_CA": f"{SECURE}/ca.pem",
        "HRAFTD_CLIENT_CERT": str(folder / "app.crt"),
        "HRAFTD_CLIENT_KEY": str(folder / "app.key"),
    }
    os.environ.update(variables)
    with Client.from_env(timeout=30) as client, client.lock("app/lock", 60) as lock:
        try:
            with lock:
                raise AssertionError("the lock was entered twice")
        except RuntimeError:
            assert lock.is_held
    for name in variables:
        del os.environ[name]


def free_addresses(count):
    with ExitStack() as stack:
        sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
        return [f"127.0.0.1:{stack.enter_context(s).getsockname()[1]}" for s in sockets]


@contextmanager
def started_as_etcd(data):
    """Run a node with etcd's flags and a small quota, and yield its address."""
    address, peer = free_addresses(2)
    line = [
        Path(sys.executable).with_name("hraftd-etcd"),
        *("--name", "a", "--data-dir", data, "--quota-backend-bytes", "1000000"),
        *("--listen-client-urls", f"http://{address}"),
        *("--advertise-client-urls", f"http://{address}"),
        *("--listen-peer-urls", f"http://{peer}"),
        *("--initial-cluster", f"a=http://{peer}"),
    ]
    quiet = subprocess.DEVNULL
    with subprocess.Popen(line, stdout=quiet, stderr=quiet) as node:
        try:
            yield address
        finally:
            node.kill()


def ask(address, path, body=None):
    """Send a request, and return the response's status and body."""
    with closing(HTTPConnection(address, timeout=30)) as http:
        if body is None:
            http.request("GET", path)
        else:
            http.request("POST", path, json.dumps(body))
        response = http.getresponse()
        return response.status, response.read()


def use_etcd(address, client):
    def call(method, **request):
        return json.loads(ask(address, f"/v3/{method}", request)[1])

    key = b64encode(b"key").decode()
    first, second = (call("kv/put", key=key)["header"]["revision"] for _ in range(2))
    client.set("other", "1")
    assert call("kv/range", key=key)["header"]["revision"] == second
    call("kv/compaction", revision=second)
    assert "compacted" in call("kv/range", key=key, revision=first)["message"]
    assert call("lease/grant", ID=-1, TTL=60)["ID"] == "-1"
    assert ask(address, "/livez")[0] == 200


def fill_quota(address, client):
    try:
        for number in range(1000):
            client.set(f"cache/{number}", "x" * 10_000)
        raise AssertionError("the quota was ignored")
    except Failed as error:
        code = error.code
    assert code == "quota_exceeded"
    assert ask(address, "/health")[0] == 503
    for path in "/health?exclude=NOSPACE", "/readyz":
        assert ask(address, path)[0] == 200
    with client.lock("lock", 60):
        client.delete_prefix("cache/")
    client.set("cache/0", "x" * 10_000)


use_certificate_and_lock()
with (
    TemporaryDirectory() as directory,
    started_as_etcd(Path(directory, "data")) as node_address,
    Client(node_address, timeout=30) as node_client,
):
    node_client.set("ready", "1")
    use_etcd(node_address, node_client)
    fill_quota(node_address, node_client)
