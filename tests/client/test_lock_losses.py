"""A lost lock is reported on stderr, in a program that does not configure logging."""

import pytest

from tests.client.concurrency import run

_BLOCKING = """
from contextlib import suppress
from hraftd.client import LockLost
from hraftd.client.blocking import Client

with Client(ENDPOINTS) as client:
    with client.lock("released", 60):
        pass
    with suppress(LockLost), client.election("boss", "me", 3) as lock:
        client.delete("boss")
        lock.lost()
"""

_ASYNCHRONOUS = """
from contextlib import suppress
from hraftd.client import LockLost

async def main(*_):
    async with Client(ENDPOINTS) as client:
        async with client.lock("released", 60):
            pass
        with suppress(LockLost):
            async with client.election("boss", "me", 3) as lock:
                await client.delete("boss")
                await lock.lost()
"""

PROGRAMS = {
    "blocking": _BLOCKING,
    "asyncio": f"""{_ASYNCHRONOUS}
import asyncio
from hraftd.client.aio import Client
asyncio.run(main())
""",
    "twisted": f"""{_ASYNCHRONOUS}
from twisted.internet.task import react
from hraftd.client import Client
react(main)
""",
}


@pytest.mark.slow
@pytest.mark.parametrize("program", PROGRAMS.values(), ids=PROGRAMS)
def test_only_the_loss_is_shown_and_only_once(address: str, program: str) -> None:
    # The client also logs a warning about the first address.
    _, shown = run(f"ENDPOINTS = ['127.0.0.1:1', {address!r}]{program}")
    [line] = shown.splitlines()
    assert line.startswith("the lock 'boss' was lost: ")
