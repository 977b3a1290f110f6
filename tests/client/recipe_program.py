"""
A program that uses the manual's recipes with any of the three clients.

``tests/integration/test_recipe_clients.py`` appends the code that starts it, and for
the blocking client adapts this file and the recipes as the manual says to.
"""

import json
import os
from contextlib import suppress
from types import SimpleNamespace

#: The recipes, as attributes. Set by the appended code, like ``sleep``.
RECIPES = sleep = None


class Finished(Exception):
    """Ends a recipe that would otherwise run forever."""


async def until(condition):
    while not condition():
        await sleep(0.02)


async def use_flags(client):
    flags = await client.mirror("flags/", required=False).start()
    await client.set("flags/checkout", "on")
    await until(lambda: flags.get("flags/checkout") == "on")


async def use_lock(client):
    reports = RECIPES.Reports()

    async def write(token):
        reports.add("page", token)

    await RECIPES.write_report(client, "here", write)
    async with client.lock("locks/report", ttl=60) as lock:
        await RECIPES.write_report(client, "too late", write)
        await RECIPES.store_page(client, lock, 1, "text")
    assert reports.pages == ["page"]
    with suppress(RECIPES.LockLost):
        await RECIPES.store_page(client, lock, 1, "stale")
    assert await client.value("report/1") == "text"


async def use_observer(client):
    def show(candidate):
        assert candidate == "anna"
        raise Finished

    async with client.election("leader/workers", "anna", ttl=60):
        with suppress(Finished):
            await RECIPES.show_leaders(client, show)


async def use_registration(client):
    sizes = []

    async def run(servers):
        async def serve():
            await until(lambda: servers == {"servers/a": "host:1"} and sizes)

        await RECIPES.announce(client, "a", "host:1", serve)
        await until(lambda: sizes == [1, 0])

    await RECIPES.balance(client, run, lambda servers: sizes.append(len(servers)))


async def use_configuration(client):
    applied = []

    async def run():
        await RECIPES.change(client, lambda old: {**old, "size": 2})
        await until(lambda: applied == [{}, {"size": 2}])

    await RECIPES.configuration(client, run, applied.append)
    assert json.loads(await client.value("config/app")) == {"size": 2}


async def use_all(client):
    for use in use_flags, use_lock, use_observer, use_registration, use_configuration:
        await use(client)
    print("finished")


async def step(token):
    print("leading with token", token, flush=True)
    await sleep(0.05)


async def campaign(client):
    async def lead(token):
        while True:
            await step(token)

    await RECIPES.work(client, "worker", lead)


def campaign_in_steps(client):
    RECIPES.work_in_steps(client, "worker", step)


def do_jobs(client):
    def do(job):
        print("doing", job, flush=True)
        while not client.get(f"finish/{os.getpid()}"):
            sleep(0.02)
        print("did", job, flush=True)

    RECIPES.try_job(client, "queue/jobs/missing", do)
    RECIPES.work_on_jobs(client, do)


def do_partitions(client):
    def step(partition, token):
        client.set(f"steps/{partition}/{token:09}", str(os.getpid()))

    RECIPES.work_on_partitions(client, os.getpid(), 6, step)


def call_at_a_limited_rate(client):
    while True:
        window = client.value("window")
        RECIPES.time = SimpleNamespace(time=lambda window=window: int(window) * 60)
        print("allowed" if RECIPES.is_allowed(client, "anna", 20) else "denied", window)
        sleep(0.02)
