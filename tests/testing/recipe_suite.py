"""
A user's tests for a program that consists of the manual's recipes.

``test_shared_store.py`` runs this file with ``hraftd_shared_store``, beside one module
for each section of ``docs/reference/recipes.rst``. Every test runs twice, and would
fail if the first run's keys were left.
"""

import asyncio
import json
import os
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec

import pytest

from hraftd.client import aio, blocking

os.environ |= {"POOL_SIZE": "9", "DEBUG": "no"}
with blocking.Client.from_env() as seeding:
    seeding.set_all({"site/secret_key": "s3cret", "site/hosts": "a.test,b.test"})
    seeding.set_all({"app/database_url": "sqlite://", "app/debug": "on", "app/x": "1"})

flags = import_module("feature_flags")
django = import_module("settings_for_django")
pydantic = find_spec("pydantic_settings") and import_module("settings_for_pydantic")
reports = import_module("a_lock_around_work_that_must_not_be_done_twice")
job = import_module("a_job_that_every_machine_starts")
election = import_module("leader_election")
time_limit = import_module("a_time_limit_for_each_step")
services = import_module("service_registration")
queue = import_module("a_work_queue")
partitions = import_module("partitions_shared_among_workers")
rates = import_module("a_rate_limit")
configuration = import_module("reloading_configuration")

pytestmark = pytest.mark.parametrize("run", range(2))


def with_client(main):
    async def connected():
        async with asyncio.timeout(30), aio.Client.from_env() as client:
            return await main(client)

    return asyncio.run(connected())


def test_feature_flags(hraftd_client, run):
    assert not flags.is_enabled("checkout")
    for value in "on", "off", "on":
        flags.flags.wait_for(hraftd_client.set("flags/checkout", value))
        assert flags.is_enabled("checkout") == (value == "on")


@pytest.mark.skipif(not pydantic, reason="needs pydantic-settings")
def test_settings_for_pydantic(run):
    expected = {"database_url": "sqlite://", "pool_size": 9, "debug": True}
    assert dict(pydantic.settings) == expected


def test_settings_for_django(run):
    assert django.SECRET_KEY == "s3cret"
    assert django.DEBUG is False
    assert django.ALLOWED_HOSTS == ["a.test", "b.test"]


def test_a_lock_around_work_that_must_not_be_done_twice(hraftd_client, run):
    stored = reports.Reports()

    async def write(token):
        stored.add("page", token)

    async def main(client):
        await reports.write_report(client, "here", write)
        # Left held, as by a test that fails.
        lock = client.lock("locks/report", ttl=60)
        await lock.acquire()
        await reports.store_page(client, lock, 1, "text")

    assert hraftd_client.value("report/1") is None
    with_client(main)
    assert stored.pages == ["page"]
    assert hraftd_client.value("report/1") == "text"


def test_a_job_that_every_machine_starts(run):
    done = []
    for _ in range(2):
        job.once_a_day("monday", lambda: done.append("work"))
    assert done == ["work"]


def test_leader_election(run):
    async def main(client):
        shown = asyncio.Queue()
        showing = asyncio.create_task(election.show_leaders(client, shown.put_nowait))

        async def lead(token):
            while (leader := await shown.get()) is None:
                pass
            return leader

        assert await election.work(client, f"worker {run}", lead) == f"worker {run}"
        showing.cancel()
        with suppress(asyncio.CancelledError):
            await showing

    with_client(main)


def test_a_time_limit_for_each_step(run):
    with pytest.raises(LookupError), time_limit.watchdog(600):
        raise LookupError


def test_service_registration(run):
    async def main(client):
        async def check(servers):
            assert servers == {f"servers/{run}": "host:1"}

        await services.announce(
            client, run, "host:1", lambda: services.balance(client, check, None)
        )

    with_client(main)


def test_a_work_queue(hraftd_client, run):
    done = []
    hraftd_client.set("queue/jobs/1", "work")
    for _ in range(2):
        queue.try_job(hraftd_client, "queue/jobs/1", done.append)
    assert done == ["work"]


def test_partitions_shared_among_workers(hraftd_client, run):
    steps = []

    def step(partition, token):
        steps.append(partition)
        if len(steps) == 3:
            raise SystemExit

    with pytest.raises(SystemExit):
        partitions.work_on_partitions(hraftd_client, run, 3, step)
    assert steps == [0, 1, 2]


def test_a_rate_limit(hraftd_client, run):
    a_year = 365 * 86400
    calls = [rates.is_allowed(hraftd_client, "anna", 2, a_year) for _ in range(3)]
    assert calls == [True, True, False]


def test_reloading_configuration(hraftd_client, run):
    async def main(client):
        applied = asyncio.Queue()

        async def program():
            assert await applied.get() == {}
            await configuration.change(client, lambda old: {**old, "size": 2})
            assert await applied.get() == {"size": 2}

        await configuration.configuration(client, program, applied.put_nowait)

    with_client(main)
    assert json.loads(hraftd_client.value("config/app")) == {"size": 2}
