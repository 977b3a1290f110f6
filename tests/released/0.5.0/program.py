"""
A program that uses what the manual of 0.5.0 added: error codes, ``HRAFTD_LEVEL``,
endpoints that are URLs, remote calls, retired commands and ``MemberProtocol``.

``python program.py ADDRESS SECURE USER``, for a node of a secure cluster.
"""

import asyncio
import logging
import os
import sys
from dataclasses import dataclass, field

import pytest
from twisted.internet import defer, task

from hraftd.client import PreconditionFailed, Refused, blocking
from hraftd.replicated import (
    AsyncMember,
    AsyncRemote,
    Member,
    MemberProtocol,
    Remote,
    RemoteError,
    TwistedMember,
    TwistedRemote,
    command,
    query,
    retired,
)
from hraftd.replicated.testing import simulate

ADDRESS, SECURE, USER = sys.argv[1:]

# A member logs a warning about its retired command.
logging.getLogger("hraftd").addHandler(logging.NullHandler())

ANY_PORTS = {"haddr": "localhost:0", "raddr": "localhost:0", "timeout": 30}


@dataclass
class Queue:
    jobs: list[str] = field(default_factory=list)

    @retired
    def push(self, job: str) -> None:
        self.jobs.insert(0, job)

    @command
    def put(self, job: str) -> int:
        if not job:
            raise ValueError("the job is empty")
        self.jobs.append(job)
        return len(self.jobs)

    @query
    def size(self, prefix: str = "") -> int:
        return sum(job.startswith(prefix) for job in self.jobs)


@dataclass
class NewerQueue(Queue):
    hraftd_name = "Queue"

    @command
    def clear(self) -> None:
        self.jobs.clear()


@dataclass
class PrivateQueue(Queue):
    hraftd_remote = False


def use_client():
    os.environ.update(
        HRAFTD_ENDPOINT=f"https://{ADDRESS}",
        HRAFTD_CA=f"{SECURE}/ca.pem",
        HRAFTD_USER=USER,
        HRAFTD_LEVEL="linearizable",
    )
    with blocking.Client.from_env(timeout=20) as client:
        assert client.value("app/color") == "blue"
        with pytest.raises(PreconditionFailed) as failed:
            client.set("app/color", "green", if_absent=True)
        assert failed.value.code == "precondition_failed"
        with pytest.raises(Refused) as refused:
            client.set("other/color", "green")
        assert refused.value.code == "not_allowed"


def use_remote():
    with Member(Queue, id="a", data=None, **ANY_PORTS) as member:
        with Remote(Queue, [member.address], timeout=30) as queue:
            assert queue.call(Queue.put, "mail") == 1
            assert queue.call(Queue.put, job="backup") == 2
            assert queue.read(Queue.size, "m") == 1
            with pytest.raises(ValueError, match="the job is empty"):
                queue.call(Queue.put, "")
        assert member.read(Queue.size, prefix="b") == 1
        with pytest.raises(TypeError):
            member.call(Queue.push, "mail")

        newer = Remote(NewerQueue, member.address, timeout=30)
        with pytest.raises(Refused, match="clear"):
            newer.call(NewerQueue.clear)
        newer.close()
    with pytest.raises(TypeError):
        Remote(PrivateQueue)
    assert issubclass(RemoteError, Exception)


async def produce(member: MemberProtocol[Queue]) -> None:
    """Add a job, on either a real or a simulated member."""
    await member.wait(lambda _: member.leads)
    job = f"{member.random.random()} at {member.time()} by {member.id}"
    await member.call(Queue.put, job)
    await member.sleep(0.01)
    assert await member.read(Queue.size, job) == 1


async def use(member_class, remote_class):
    """Use an asynchronous member and an asynchronous caller."""
    async with member_class(Queue, id="a", data=None, **ANY_PORTS) as member:
        await produce(member)
        async with remote_class(Queue, [member.address], timeout=30) as queue:
            assert await queue.call(Queue.put, "mail") == 2
            assert await queue.read(Queue.size, prefix="mail") == 1


use_remote()
simulate(Queue, produce, seeds=[3], seconds=2)
asyncio.run(use(AsyncMember, AsyncRemote))
use_client()
task.react(lambda reactor: defer.ensureDeferred(use(TwistedMember, TwistedRemote)))
