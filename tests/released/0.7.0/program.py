"""
A program that uses what the manual of 0.7.0 added: shared lock objects and ``locked``,
``wait_for`` with any write's result, guarded context managers, abstract result types,
``AsyncRemote``, ``Hraftd-Since``, members' versions, and etcd's locks and elections.

``python program.py ADDRESS SECURE USER``, for a node of a secure cluster.
"""

import asyncio
import json
import ssl
import sys
from base64 import b64encode
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from decimal import Decimal
from http.client import HTTPSConnection
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.internet import defer, task

import hraftd
from hraftd.client import Client, aio, blocking
from hraftd.client.transactions import Absent, Set
from hraftd.replicated import AsyncRemote, Member, Remote, command, query

ADDRESS, SECURE, USER = sys.argv[1:]
LOGIN = {"ca": f"{SECURE}/ca.pem", "user": USER, "timeout": 30}

ANY_PORTS = {"haddr": "localhost:0", "raddr": "localhost:0", "timeout": 30}


@dataclass
class Till:
    sales: list[Decimal] = field(default_factory=list)

    @command
    def sell(self, price: Decimal) -> int:
        self.sales.append(price)
        return len(self.sales)

    @query
    def prices(self) -> Iterable[Decimal]:
        return self.sales


def use_replicated_class(data):
    price = Decimal("19.90")

    async def sell(address):
        async with AsyncRemote(Till, [address], timeout=30) as till:
            assert await till.call(Till.sell, price) == 1

    with Member(Till, id="a", data=data, **ANY_PORTS) as member:
        asyncio.run(sell(member.address))
        with Remote(Till, [member.address], timeout=30) as till:
            assert till.read(Till.prices) == [price]


def use_client():
    with blocking.Client(ADDRESS, **LOGIN) as client:
        with client.mirror("app/jobs/") as mirror:
            mirror.wait_for(client.transact([Absent("app/1")], [Set("app/jobs/1", "")]))
            assert dict(mirror.items()) == {"app/jobs/1": ""}
            mirror.wait_for(client.delete("app/jobs/1"))
            assert list(mirror.values()) == []

        lock = client.lock("app/lock", 60)

        def count(_):
            with lock:
                assert lock.locked()
                before = client.get("app/count", level="linearizable")
                client.set("app/count", f"{before.value if before else ''}x")

        with ThreadPoolExecutor() as threads:
            list(threads.map(count, range(3)))
        assert client.get("app/count").value == "xxx"
        assert not lock.locked()

        @client.exclusive("app/lock", ttl=60)
        @contextmanager
        def guarded():
            yield

        with guarded():
            assert not lock.acquire(blocking=False)


def ask(method, path, body=None, headers=()):
    """Send a request as the administrator, and return the response's body."""
    password = Path(SECURE, "admin.password").read_text().strip()
    login = {"Authorization": f"Basic {b64(f'admin:{password}')}"}
    context = ssl.create_default_context(cafile=LOGIN["ca"])
    with closing(HTTPSConnection(ADDRESS, timeout=30, context=context)) as https:
        https.request(method, path, json.dumps(body), login | dict(headers))
        return json.load(https.getresponse())


def b64(text):
    return b64encode(text.encode()).decode()


def use_http():
    def write(since):
        headers = {"Idempotency-Key": "visit", "Hraftd-Since": str(since)}
        return ask("PUT", "/key/visits", 3, headers)

    refused = write(10**15)
    assert refused["code"] == "attempt_too_old"
    assert refused["remembered_seconds"] is None
    assert write(refused["index"])["index"] > refused["index"]
    assert [each["version"] for each in ask("GET", "/status")["members"]] == [
        hraftd.__version__
    ]


def use_etcd_services():
    def call(method, **request):
        return ask("POST", f"/v3/{method}", request)

    lease, name = call("lease/grant", TTL=60)["ID"], b64("primary")
    key = call("lock/lock", name=name, lease=lease)["key"]
    assert call("kv/range", key=key)["count"] == "1"
    call("lock/unlock", key=key)
    assert "kvs" not in call("kv/range", key=key)
    leader = call("election/campaign", name=name, lease=lease, value=b64("a"))["leader"]
    call("election/proclaim", leader=leader, value=b64("b"))
    assert call("election/leader", name=name)["kv"]["value"] == b64("b")
    call("election/resign", leader=leader)
    assert "kv" not in call("election/leader", name=name)


async def use(client_class):
    """Use an asynchronous client."""
    async with client_class(ADDRESS, **LOGIN) as client:
        lock = client.lock("app/lock", 60)
        async with lock:
            assert lock.locked()
        assert not lock.locked()


with TemporaryDirectory() as directory:
    use_replicated_class(Path(directory, "data"))
use_client()
use_http()
use_etcd_services()
asyncio.run(use(aio.Client))
task.react(lambda reactor: defer.ensureDeferred(use(Client)))
