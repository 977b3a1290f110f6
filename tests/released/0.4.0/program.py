"""
A program that uses what the manual of 0.4.0 added: client methods, replicated classes
and the pytest fixtures.

``python program.py ADDRESS SECURE USER``, for a node of a secure cluster.
"""

import asyncio
import logging
import os
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from twisted.internet import defer, task

import hraftd
import hraftd.client
from hraftd.client import Expire, PreconditionFailed, Set, aio, blocking
from hraftd.replicated import (
    AsyncMember,
    CannotStart,
    Closed,
    Member,
    TwistedMember,
    command,
)
from hraftd.replicated.testing import simulate

ADDRESS, SECURE, USER = sys.argv[1:]
os.environ.update(
    HRAFTD_ENDPOINT=ADDRESS, HRAFTD_CA=f"{SECURE}/ca.pem", HRAFTD_USER=USER
)

# A member logs a warning when another member stops.
logging.getLogger("hraftd").addHandler(logging.NullHandler())

ANY_PORTS = {"haddr": "localhost:0", "raddr": "localhost:0", "timeout": 30}

TEST_OF_FIXTURES = """
import os

def test_greeting(hraftd_client, hraftd_endpoint):
    assert os.environ["HRAFTD_ENDPOINTS"] == hraftd_endpoint
    assert hraftd_client.value("greeting") is None
    hraftd_client.set("greeting", "hello")
    assert hraftd_client.value("greeting") == "hello"
"""


@dataclass
class Queue:
    jobs: list[str] = field(default_factory=list)

    @command
    def put(self, job: str) -> int:
        if not job:
            raise ValueError("the job is empty")
        self.jobs.append(job)
        return len(self.jobs)


@dataclass
class RenamedQueue(Queue):
    hraftd_name = "Queue"


def use_blocking():
    with blocking.Client.from_env(timeout=timedelta(seconds=20)) as client:
        assert client.value("app/color") == "blue"
        assert client.value("app/theme", default="light") == "light"
        with pytest.raises(PreconditionFailed) as refused:
            client.set("app/color", "green", if_absent=True)
        assert refused.value.found.value == "blue"

        client.set("app/login/7", "anna", ttl=timedelta(minutes=30))
        assert client.expire("app/login/7", "1h30m")
        client.set("app/login/7", "anna, admin", keep_ttl=True)
        client.update("app/login/7", str.upper)
        assert 5000 < client.get("app/login/7").ttl <= 5400
        [item] = client.list("app/login/").items
        assert item.value == "ANNA, ADMIN"
        assert 5000 < item.ttl <= 5400
        operations = [Expire("app/login/7", None), Set("app/login/8", "ben", ttl="1h")]
        assert client.transact([], operations).succeeded
        assert client.get("app/login/7").ttl is None
        assert client.delete_prefix("app/login/").deleted == 2

        flags = client.mirror("app/").start()
        assert dict(flags.items()) == {"app/color": "blue"}
        flags.close()
        with client.watch("app/", reconnect_timeout=20) as changes:
            client.set("app/first", "1")
            assert next(changes).key == "app/first"


def use_members(folder):
    with ExitStack() as running:
        first = running.enter_context(Member(Queue, id="a", data=folder, **ANY_PORTS))
        assert first.call(Queue.put, "mail") == 1
        assert first.leads
        with pytest.raises(ValueError, match="the job is empty"):
            first.call(Queue.put, "")
        with pytest.raises(CannotStart):
            running.enter_context(Member(Queue, id="a", data=folder, **ANY_PORTS))
        with pytest.raises(TimeoutError):
            first.wait(lambda queue: not queue.jobs, timeout=0.01)
    with pytest.raises(Closed):
        first.call(Queue.put, "late")

    with (
        Member(RenamedQueue, id="a", data=None, **ANY_PORTS) as first,
        Member(Queue, id="b", data=None, join=[first.address], **ANY_PORTS) as second,
    ):
        assert first.call(Queue.put, "mail") == 1
        assert second.call(Queue.put, job="backup") == 2
        assert first.wait(lambda queue: queue.jobs[1:], timeout=30) == ["backup"]
        assert first.peek(lambda queue: queue.jobs) == ["mail", "backup"]
        assert second.read(lambda queue: queue.jobs) == ["mail", "backup"]


def use_simulator():
    finished = set()

    async def producer(member):
        job = f"{member.random.random()} at {member.time()}"
        await member.call(Queue.put, job)
        assert job in await member.read(lambda queue: queue.jobs)
        await member.sleep(0.1)
        finished.add(member.id)

    def no_duplicates(queue):
        assert len(set(queue.jobs)) == len(queue.jobs)

    simulate(Queue, producer, check=no_duplicates, seeds=[3], seconds=2)
    assert finished


def use_fixtures(folder):
    (folder / "test_greeting.py").write_text(TEST_OF_FIXTURES)
    line = [sys.executable, "-m", "pytest", "-p", "no:schemathesis"]
    subprocess.run(line, cwd=folder, check=True)


async def use(client, member):
    """Use an asynchronous client and an asynchronous member."""
    await client.set("app/login/9", "carl", ttl="1m")
    assert await client.expire("app/login/9", timedelta(hours=1))
    await client.set("app/login/9", "carl, admin", keep_ttl=True)
    assert await client.value("app/login/9") == "carl, admin"
    assert (await client.get("app/login/9")).ttl > 3000
    assert (await client.delete_prefix("app/login/")).deleted == 1
    flags = await client.mirror("app/").start()
    assert flags["app/color"] == "blue"

    async with member:
        assert await member.call(Queue.put, "mail") == 1
        assert await member.read(lambda queue: queue.jobs) == ["mail"]
        assert await member.wait(lambda queue: queue.jobs) == ["mail"]


async def use_asyncio():
    async with aio.Client.from_env() as client:
        await use(client, AsyncMember(Queue, id="a", data=None, **ANY_PORTS))


async def use_twisted():
    async with hraftd.client.Client.from_env() as client:
        await use(client, TwistedMember(Queue, id="a", data=None, **ANY_PORTS))


assert isinstance(hraftd.__version__, str)
use_blocking()
with TemporaryDirectory() as scratch:
    use_members(Path(scratch, "a"))
    use_fixtures(Path(scratch))
use_simulator()
asyncio.run(use_asyncio())
task.react(lambda reactor: defer.ensureDeferred(use_twisted()))
