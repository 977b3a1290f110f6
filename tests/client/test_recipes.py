"""
The recipes of ``docs/reference/recipes.rst``, on three nodes.

The leader is killed while they run, and then there is no majority for a while.
``tests/testing/recipe_suite.py`` tests each recipe as its user would, and
``tests/integration/test_recipe_clients.py`` runs them with each client.
"""

import asyncio
import json
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest
from attrs import define, field

from hraftd.client import HraftdError, LockLost, Unavailable
from hraftd.client.aio import Client
from tests.client.examples import RECIPES
from tests.tools.nodes import leader_among
from tests.tools.processes import DEADLINE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from tests.tools.nodes import NodeProcess


#: Seconds without a majority; longer than the TTL of the election recipe.
OUTAGE = 12


async def forever() -> None:
    await asyncio.Event().wait()


@define
class Report:
    """Only one program writes at a time, and never after it has lost the lock."""

    reports: Any = field(factory=RECIPES.Reports)
    tokens: list[int] = field(factory=list)

    def tasks(self, clients: list[Client]) -> Iterator[Awaitable[Any]]:
        async def write(token: int) -> None:
            await asyncio.sleep(0.01)
            self.reports.add(f"by {token}", token)
            self.tokens.append(token)

        async def insist(client: Client) -> None:
            while True:
                with suppress(HraftdError):
                    await RECIPES.write_report(client, "machine", write)

        return map(insist, clients)

    def progress_condition(self) -> Callable[[], object]:
        """Return a condition that becomes true if the recipe works from now on."""
        assert self.tokens == sorted(set(self.tokens))
        count = len(self.tokens)
        return lambda: len(self.tokens) > count + 5


@define
class Workers:
    """There is never more than one leader, and in the end there is one."""

    leading: list[str] = field(factory=list)
    shown: list[str | None] = field(factory=list)

    def tasks(self, clients: list[Client]) -> Iterator[Awaitable[Any]]:
        async def lead(me: str, token: int) -> None:
            assert self.leading == []
            self.leading.append(me)
            try:
                await forever()
            finally:
                self.leading.remove(me)

        for me, client in zip(("one", "two"), clients, strict=True):
            yield RECIPES.work(client, me, partial(lead, me))
        yield RECIPES.show_leaders(clients[0], self.shown.append)

    def progress_condition(self) -> Callable[[], object]:
        return lambda: self.leading and self.shown[-1:] == self.leading


@define
class Servers:
    known: Any = ()

    def tasks(self, clients: list[Client]) -> Iterator[Awaitable[Any]]:
        async def poll(servers: Any) -> None:
            self.known = servers
            await forever()

        for number in range(5):
            yield RECIPES.announce(clients[0], str(number), "h:1", forever)
        yield RECIPES.balance(clients[1], poll, None)

    def progress_condition(self) -> Callable[[], object]:
        return lambda: len(self.known) == 5


@define
class Configuration:
    """No change overwrites another, and the last one is applied."""

    made: int = 0
    applied: list[int] = field(factory=list)

    def tasks(self, clients: list[Client]) -> Iterator[Awaitable[Any]]:
        async def change(client: Client) -> None:
            while True:
                with suppress(HraftdError):
                    await RECIPES.change(client, lambda number: number + 1)
                    self.made += 1

        yield from map(change, clients)
        yield RECIPES.configuration(clients[1], forever, self.applied.append)

    def progress_condition(self) -> Callable[[], object]:
        assert self.applied == sorted(self.applied)
        made = self.made
        return lambda: self.applied[-1:] > [made + 5]


@define
class Job:
    """The job runs every day, and only once unless there is a fault."""

    days: list[int] = field(factory=list)

    def tasks(self, clients: list[Client]) -> Iterator[Awaitable[Any]]:
        async def machine(_: Client) -> None:
            day = 0
            while True:
                work = partial(self.days.append, day)
                with suppress(HraftdError):
                    await asyncio.to_thread(RECIPES.once_a_day, day, work)
                    day += 1

        return map(machine, clients)

    def progress_condition(self) -> Callable[[], object]:
        # A day may have been repeated because recording it failed.
        assert len(self.days) - len(set(self.days)) <= 2
        count = len(self.days)
        return lambda: len(self.days) > count + 2


@pytest.mark.slow
def test_every_recipe_recovers_after_an_outage(
    trio: list[NodeProcess], monkeypatch: pytest.MonkeyPatch
) -> None:
    addresses = [node.http for node in trio]
    monkeypatch.setenv("HRAFTD_ENDPOINTS", ",".join(addresses))
    recipes = [Report(), Workers(), Servers(), Configuration(), Job()]

    async def main() -> None:
        clients = [Client(addresses), Client(addresses)]
        await clients[0].set("config/app", json.dumps(0))
        running = [
            asyncio.ensure_future(each)
            for recipe in recipes
            for each in recipe.tasks(clients)
        ]

        async def wait_for_all_to_progress() -> None:
            waiting = [(recipe, recipe.progress_condition()) for recipe in recipes]
            end = time.monotonic() + DEADLINE
            while waiting := [each for each in waiting if not each[1]()]:
                assert time.monotonic() < end, waiting
                assert not any(task.done() for task in running), running
                await asyncio.sleep(0.05)

        await wait_for_all_to_progress()
        leader = await asyncio.to_thread(leader_among, trio)
        leader.kill()
        await wait_for_all_to_progress()
        other = trio[0] if leader is trio[1] else trio[1]
        other.kill()
        with pytest.raises(Unavailable):
            await clients[0].get("a", level="linearizable", timeout=OUTAGE)
        await asyncio.to_thread(leader.start)
        await asyncio.to_thread(other.start)
        await wait_for_all_to_progress()
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
        for client in clients:
            await client.close()

    asyncio.run(main())


def test_watchdog_is_stopped_when_its_step_raises(monkeypatch) -> None:
    """``test_recipe_trials.py`` lets it fire."""
    faulthandler = Mock()
    monkeypatch.setitem(RECIPES._names, "faulthandler", faulthandler)
    with pytest.raises(LookupError), RECIPES.watchdog(5):
        raise LookupError
    faulthandler.cancel_dump_traceback_later.assert_called_once()


@pytest.mark.medium
def test_fencing_rejects_a_write_from_a_former_lock_holder(address: str) -> None:
    """Either the external service or the transaction refuses the write."""
    reports = RECIPES.Reports()
    reports.add("page", 7)
    with pytest.raises(PermissionError):
        reports.add("late", 6)

    async def main() -> None:
        async with Client(address) as client:
            async with client.lock("locks/report", ttl=15) as lock:
                await RECIPES.store_page(client, lock, 1, "text")
            with pytest.raises(LockLost, match="is writing the report"):
                await RECIPES.store_page(client, lock, 2, "text")
            assert [item.key async for item in client.items("report/")] == ["report/1"]

    asyncio.run(main())
