"""
A program that uses what the manual of 1.0.0 added: the names that ``hraftd`` exports, a
mirror that may start empty, and an opaque etcd token.

``python program.py ADDRESS SECURE USER``, for a node of a secure cluster.
"""

import asyncio
import json
import socket
import ssl
import sys
from base64 import b64encode
from contextlib import closing
from http.client import HTTPSConnection

from hraftd import Absent, AsyncClient, Client, Get, HraftdError, Set, Unavailable

ADDRESS, SECURE, USER = sys.argv[1:]

#: What 1.0.0 gave the user, in the cluster of ``data.zip``.
TOKEN = "hraftd1.c66115fdb2b5e018d0f7123cbe09187074a6f290f535739b"


async def transact():
    async with AsyncClient([ADDRESS], secure=SECURE, timeout=30) as client:
        result = await client.transact(
            [Absent("app/color")], [Set("app/color", "red")], [Get("app/color")]
        )
    assert not result.succeeded
    assert result.results[0].value == "blue"


def mirror_during_an_outage():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        with (
            Client([address], timeout=0.2) as client,
            client.mirror("app/", required=False) as mirror,
        ):
            assert not mirror.is_current
            assert len(mirror) == 0
    assert issubclass(Unavailable, HraftdError)


def status_of_range(token):
    context = ssl.create_default_context(cafile=f"{SECURE}/ca.pem")
    with closing(HTTPSConnection(ADDRESS, timeout=30, context=context)) as https:
        body = json.dumps({"key": b64encode(b"color").decode()})
        https.request("POST", "/v3/kv/range", body, {"Authorization": token})
        return https.getresponse().status


asyncio.run(transact())
mirror_during_an_outage()
# The token is recognised, but its user has no right to etcd's keys.
assert status_of_range(TOKEN) == 403
assert status_of_range(TOKEN[:-4] + "none") == 401
