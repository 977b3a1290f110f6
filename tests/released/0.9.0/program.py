"""
A program that uses what the manual of 0.9.0 added: ``hraftd.Client``, a temporary
store, credentials in quotes, a result that did nothing, member changes through
etcd's API, and the metric for a snapshot that is due.

``python program.py ADDRESS SECURE USER``, for a node of a secure cluster.
"""

import json
import os
import socket
import sys
from contextlib import closing
from http.client import HTTPConnection
from unittest.mock import patch

from hraftd import Client
from hraftd.client import Absent, Set
from hraftd.testing.store import TemporaryStore

ADDRESS, SECURE, USER = sys.argv[1:]


def use_quoted_credentials():
    variables = {
        "HRAFTD_ENDPOINTS": f'"{ADDRESS}"',
        "HRAFTD_CA": f"{SECURE}/ca.pem\r\n",
        "HRAFTD_USER": f"'{USER}'",
    }
    with patch.dict(os.environ, variables), Client.from_env(timeout=30) as client:
        client.set("app/quoted", "1")


def use_store(store):
    with Client(store.endpoint, timeout=30) as client:
        client.set("taken", "1")
        result = client.transact([Absent("taken")], [Set("taken", "2")])
        assert result
        assert not result.succeeded
        store.clear()
        assert client.get("taken") is None


def ask(address, path, body=None):
    """Send a request, which must succeed, and return the response's body."""
    with closing(HTTPConnection(address, timeout=30)) as http:
        if body is None:
            http.request("GET", path)
        else:
            http.request("POST", path, json.dumps(body))
        response = http.getresponse()
        content = response.read()
    assert response.status == 200, content
    return content


def change_members(address):
    def call(method, **request):
        return json.loads(ask(address, f"/v3/cluster/member/{method}", request))

    with socket.create_server(("127.0.0.1", 0)) as peer:
        urls = [f"http://127.0.0.1:{peer.getsockname()[1]}"]
        added = call("add", peerURLs=urls, isLearner=True)["member"]
        assert added["peerURLs"] == urls
        assert added in call("list")["members"]
        call("remove", ID=added["ID"])
        assert added not in call("list")["members"]


use_quoted_credentials()
with TemporaryStore() as temporary:
    use_store(temporary)
    change_members(temporary.endpoint)
    assert b"\nhraftd_snapshot_due 0" in ask(temporary.endpoint, "/metrics")
