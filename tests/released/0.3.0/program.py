"""
A program that uses what the manual of 0.3.0 added to the three clients.

``python program.py ADDRESS SECURE USER``, for a node of a secure cluster.
"""

import asyncio
import os
import sys
from queue import Queue

from twisted.internet import defer, task

import hraftd.client
from hraftd.client import aio, blocking

ADDRESS, SECURE, USER = sys.argv[1:]
os.environ.update(
    HRAFTD_ENDPOINTS=ADDRESS, HRAFTD_CA=f"{SECURE}/ca.pem", HRAFTD_USER=USER
)


def increment(old):
    return str(int(old or 0) + 1)


def use_blocking():
    seen = Queue()
    with blocking.Client.from_env(timeout="20s") as client:
        with client.mirror("app/", on_change=lambda now: seen.put(dict(now))) as keys:
            assert dict(keys.items()) == {"app/color": "blue"}
            assert client.update("app/visits", increment).value == "1"
            assert seen.get(timeout=20) == {"app/color": "blue", "app/visits": "1"}
        with client.present("app/server", "here", ttl="1m"):
            assert client.get("app/server").value == "here"
        assert client.get("app/server") is None

        @client.exclusive("app/lock", ttl=15, wait=0)
        def report():
            return "written"

        assert report() == "written"
        with client.lock("app/lock", ttl=15):
            assert report() is None
        with client.watch("app/") as changes:
            client.set("app/first", "1")
            assert next(changes).key == "app/first"
        client.set("app/second", "2")
        with client.watch("app/", after=changes.index, cluster=changes.cluster) as rest:
            assert next(rest).key == "app/second"


async def use(client, changed, on_change):
    """Use an asynchronous client; ``on_change`` completes the awaitable ``changed``."""
    async with client.mirror("app/visits", on_change=on_change) as keys:
        found = await client.update("app/visits", increment)
        await changed
        assert keys["app/visits"] == found.value
    async with client.present("app/server", "here", ttl=10):
        assert (await client.get("app/server")).value == "here"

    @client.exclusive("app/lock", ttl=15, wait=0)
    async def report():
        return "written"

    assert await report() == "written"


async def use_asyncio():
    changed = asyncio.Event()
    async with aio.Client.from_env() as client:
        await use(client, changed.wait(), lambda _: changed.set())


async def use_twisted():
    changed = defer.Deferred()
    async with hraftd.client.Client.from_env() as client:
        await use(client, changed, changed.callback)


use_blocking()
asyncio.run(use_asyncio())
task.react(lambda reactor: defer.ensureDeferred(use_twisted()))
