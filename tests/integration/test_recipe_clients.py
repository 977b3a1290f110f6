"""Each recipe of ``docs/reference/recipes.rst``, with each client that it is for."""

import re
import sys
from contextlib import ExitStack, contextmanager
from threading import Event
from typing import TYPE_CHECKING

import pytest

from hraftd import Client
from hraftd.testing.store import TemporaryStore
from tests.client.examples import blocks
from tests.project.pages import as_blocking, text_of
from tests.tools.processes import Program, until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.release

#: For each client, the code that calls ``main`` with it.
STARTERS = {
    "blocking": """
from time import sleep
from hraftd import Client

with Client.from_env() as client:
    main(client)
""",
    "asyncio": """
from asyncio import run, sleep
from hraftd import AsyncClient

async def connect():
    async with AsyncClient.from_env() as client:
        await main(client)

run(connect())
""",
    "twisted": """
from twisted.internet import reactor, task
from hraftd import TwistedClient

def sleep(seconds):
    return task.deferLater(reactor, seconds)

async def connect(reactor):
    async with TwistedClient.from_env() as client:
        await main(client)

task.react(connect)
""",
}


@pytest.fixture
def endpoint() -> Iterator[str]:
    with TemporaryStore() as store:
        yield store.endpoint


def program(folder: Path, endpoint: str, client: str, main: str) -> Program:
    """Return a program that runs one function of ``recipe_program.py``."""
    recipes = "\n".join(blocks("reference/recipes.rst"))
    source = text_of("tests/client/recipe_program.py")
    # The tests wait for these times to pass.
    recipes = re.sub(r"(me|name|\"\"|}\"), ttl=10", r"\1, ttl=3", recipes)
    recipes = recipes.replace("wait=5", "wait=0.1")
    if client == "blocking":
        recipes, source = as_blocking(recipes), as_blocking(source)
    folder.mkdir()
    (folder / "recipes.py").write_text(recipes)
    source += f"import recipes as RECIPES\nmain = {main}\n{STARTERS[client]}"
    (folder / "main.py").write_text(source)
    line = [sys.executable, "-u", "-W", "error", "main.py"]
    return Program(folder, line=line, environment={"HRAFTD_ENDPOINTS": endpoint})


@pytest.mark.parametrize("client", STARTERS)
def test_asynchronous_recipes_work_with_every_client(
    tmp_path: Path, endpoint: str, client: str
) -> None:
    with program(tmp_path / "user", endpoint, client, "use_all").running() as user:
        assert user.ended() == 0
    busy, *rest = user.log.splitlines()
    assert "locks/report" in busy
    assert rest == ["at first: anna", "finished"]


def tokens(worker: Program) -> list[int]:
    """Return the fencing token of each step that a worker has taken as the leader."""
    return [int(token) for token in re.findall(r"with token (\d+)\n", worker.log)]


@pytest.mark.parametrize("client", STARTERS)
def test_paused_leader_stops_leading_and_stands_again(
    tmp_path: Path, endpoint: str, client: str
) -> None:
    main = "campaign_in_steps" if client == "blocking" else "campaign"
    first, second = (program(tmp_path / name, endpoint, client, main) for name in "ab")
    with first.running():
        old = until(lambda: tokens(first), "the first worker leads")[0]
        with second.running():
            with first.suspended():
                new = until(lambda: tokens(second), "the second worker leads")[0]
            until(lambda: "stands again" in first.log, "the first worker stops")
            steps = tokens(first).count(old)
        until(lambda: tokens(first)[-1] > new, "the first worker leads again")
    assert tokens(first).count(old) == steps


def test_slow_first_configuration_does_not_overwrite_a_newer_one(endpoint: str) -> None:
    """The blocking client reports a change while the first one is being applied."""
    recipes: dict[str, object] = {}
    exec(as_blocking("\n".join(blocks("reference/recipes.rst"))), recipes)
    applied, has_newer = [], Event()

    def apply(config: object) -> None:
        if config == {}:
            client.set("config/app", "2")
            # This times out if the recipe makes the newer one wait, as it should.
            has_newer.wait(1)
        applied.append(config)
        has_newer.set()

    with Client(endpoint) as client:
        recipes["configuration"](client, lambda: until(lambda: applied[1:]), apply)
    assert applied == [{}, 2]


@contextmanager
def workers(folder: Path, endpoint: str, main: str) -> Iterator[list[Program]]:
    """Run three processes with the blocking client."""
    three = [program(folder / name, endpoint, "blocking", main) for name in "abc"]
    with ExitStack() as stack:
        yield [stack.enter_context(each.running()) for each in three]


def test_job_outlasts_a_killed_and_a_paused_worker(tmp_path, endpoint) -> None:
    def next_to_start() -> Program:
        worker = until(lambda: next((it for it in idle if "doing" in it.log), None))
        idle.remove(worker)
        return worker

    with Client(endpoint) as client, workers(tmp_path, endpoint, "do_jobs") as idle:
        client.set("queue/jobs/1", "first")
        next_to_start().kill()
        paused = next_to_start()
        with paused.suspended():
            last = next_to_start()
        client.set(f"finish/{paused.pid}", "")
        until(lambda: "did first" in paused.log, "the paused worker finishes")
        client.set("queue/jobs/2", "second")
        until(lambda: not client.get("queue/jobs/2"), "it takes the next job")
        assert client.get("queue/jobs/1"), "only the current claim removes a job"
        client.set(f"finish/{last.pid}", "")
        until(lambda: not client.list("queue/").items, "the queue is empty")
        assert last.log.splitlines() == ["doing first", "did first"]


def test_partitions_move_to_the_live_workers(tmp_path, endpoint) -> None:
    def wait_until_shared(*live: Program) -> None:
        def owners() -> list[str]:
            steps = {it.key.split("/")[1]: it.value for it in client.items("steps/")}
            return sorted(steps.values())

        even = sorted([str(worker.pid) for worker in live] * (6 // len(live)))
        until(lambda: owners() == even, "the partitions are shared evenly")

    with (
        Client(endpoint) as client,
        workers(tmp_path, endpoint, "do_partitions") as three,
    ):
        killed, paused, steady = three
        wait_until_shared(*three)
        killed.kill()
        wait_until_shared(paused, steady)
        with paused.suspended():
            wait_until_shared(steady)
        wait_until_shared(paused, steady)


def test_rate_limit_holds_with_a_killed_and_a_paused_worker(tmp_path, endpoint) -> None:
    def count(line: str) -> int:
        return sum(worker.log.splitlines().count(line) for worker in three)

    def until_denied(window: int, *live: Program) -> None:
        until(lambda: all(f"denied {window}" in it.log for it in live), "a denial")

    with Client(endpoint) as client:
        client.set("window", "1")
        with workers(tmp_path, endpoint, "call_at_a_limited_rate") as three:
            killed, paused, steady = three
            until_denied(1, *three)
            client.set("window", "2")
            until(lambda: count("allowed 2"), "the next window begins")
            killed.kill()
            with paused.suspended():
                until_denied(2, steady)
            until_denied(2, paused)
            assert count("allowed 1") == 20
            # The killed worker may have died before it used its permission.
            assert count("allowed 2") in (19, 20)
            assert all(client.get(it.key).ttl for it in client.items("rates/"))
