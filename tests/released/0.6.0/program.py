"""
A program that uses what the manual of 0.6.0 added: client certificates, ``wait_for``
and ``is_current``, locks without a block, guarded generators, bumps of a restore, time
zones, ``call_with_key``, ``check_upgrade`` and deliberate changes.

``python program.py ADDRESS SECURE USER``, for a node of a secure cluster. The user's
certificate is beside ``SECURE``.
"""

import asyncio
import logging
import re
import ssl
import sys
from contextlib import closing
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum
from http.client import HTTPSConnection
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from zoneinfo import ZoneInfo

import pytest
from twisted.internet import defer, task

from hraftd.client import Client, aio, blocking
from hraftd.replicated import Member, Remote, command, query
from hraftd.replicated.testing import check_upgrade

ADDRESS, SECURE, USER = sys.argv[1:]
LOGIN = {"ca": f"{SECURE}/ca.pem", "user": USER, "timeout": 30}

# A member logs warnings about a deliberate change.
logging.getLogger("hraftd").addHandler(logging.NullHandler())

ANY_PORTS = {"haddr": "localhost:0", "raddr": "localhost:0", "timeout": 30}

#: The second time that Berlin's clocks show this.
LATE = datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"), fold=1)


class State(Enum):
    HELD = 1
    PAID = 2


class NewerState(Enum):
    HELD = 1
    SOLD = 2


@dataclass
class Theatre:
    shows: list[datetime] = field(default_factory=list)
    box: State = State.PAID

    @command
    def schedule(self, start: datetime) -> int:
        self.shows.append(start)
        return len(self.shows)

    @query
    def last(self) -> datetime:
        return self.shows[-1]


def newer_theatre(*changes):
    @dataclass
    class NewerTheatre(Theatre):
        hraftd_name = "Theatre"
        hraftd_accept_changes = [*changes]

        box: NewerState = NewerState.SOLD

    return NewerTheatre


def use_replicated_class(data):
    with (
        Member(Theatre, id="a", data=data, **ANY_PORTS) as member,
        Remote(Theatre, [member.address], timeout=30) as theatre,
    ):
        for _ in range(2):
            assert theatre.call_with_key("premiere", Theatre.schedule, LATE) == 1
        assert theatre.call_with_key("encore", Theatre.schedule, start=LATE) == 2
        assert repr(theatre.read(Theatre.last)) == repr(LATE)
    assert repr(check_upgrade(Theatre, data).shows) == repr([LATE, LATE])
    with pytest.raises(AssertionError, match="hraftd_accept_changes") as refused:
        check_upgrade(newer_theatre(), data)
    [change] = set(re.findall(r"box@\w+", str(refused.value)))
    assert check_upgrade(newer_theatre(change), data).box is NewerState.SOLD


def use_client():
    with blocking.Client(ADDRESS, **LOGIN) as client:
        with client.mirror("app/") as mirror:
            mirror.wait_for(client.set("app/flag", "on"), timeout=30)
            assert mirror["app/flag"] == "on"
            assert isinstance(mirror.is_current, bool)

        first, second = (client.lock("app/lock", 60) for _ in range(2))
        assert first.acquire()
        assert not second.acquire(blocking=False)
        assert not second.acquire(timeout=0.1)
        first.release()
        assert second.acquire(timeout=30)
        second.release()

        @client.exclusive("app/lock", ttl=60)
        def holders():
            yield client.get("app/lock", level="linearizable")

        assert [holder is not None for holder in holders()] == [True]


def use_certificate():
    context = ssl.create_default_context(cafile=LOGIN["ca"])
    folder = Path(SECURE).parent
    context.load_cert_chain(folder / "app.crt", folder / "app.key")
    for key, status in ("app/color", 200), ("other/color", 403):
        with closing(HTTPSConnection(ADDRESS, timeout=30, context=context)) as https:
            https.request("GET", f"/key/{key}")
            assert https.getresponse().status == status


def use_bump():
    bump, backup = 9 * 10**13, BytesIO()
    with blocking.Client(ADDRESS, secure=SECURE, timeout=30) as client:
        client.backup(backup.write)
        restored = client.restore(BytesIO(backup.getvalue()).read, bump_index=bump)
    assert restored.index > bump
    assert all(isinstance(warning, str) for warning in restored.warnings)


async def use(client_class):
    """Use an asynchronous client."""
    async with client_class(ADDRESS, **LOGIN) as client:
        async with client.mirror("app/") as mirror:
            await mirror.wait_for(await client.set("app/flag", client_class.__module__))
            assert mirror["app/flag"] == client_class.__module__
        lock = client.lock("app/lock", 60)
        assert await lock.acquire()
        await lock.release()


with TemporaryDirectory() as directory:
    use_replicated_class(Path(directory, "data"))
use_client()
use_certificate()
use_bump()
asyncio.run(use(aio.Client))
task.react(lambda reactor: defer.ensureDeferred(use(Client)))
