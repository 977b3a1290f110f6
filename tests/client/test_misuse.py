"""Calls that could only give a wrong answer, or do nothing, raise instead."""

import threading
from functools import partial
from queue import Queue

import pytest

from hraftd import AsyncClient, Client, Refused
from tests.client.real_world import RealWorld
from tests.tools.processes import DEADLINE

LOOKUPS = {
    "get": lambda mirror, key: mirror.get(key, "off"),
    "in": lambda mirror, key: key in mirror,
    "index": lambda mirror, key: mirror[key],
}


async def coroutine(*_):
    pass


async def asynchronous_generator(*_):
    yield


def generator(*_):
    yield


@pytest.mark.parametrize("look_up", LOOKUPS.values(), ids=LOOKUPS)
def test_mirror_refuses_a_key_outside_its_prefix(look_up):
    world = RealWorld()
    world.result_of(world.client.set("flags/a", "on"))
    mirror = world.result_of(world.client.mirror("flags/").start())
    assert look_up(mirror, "flags/a")
    assert mirror.get("flags/b") is mirror.get(7) is None
    with pytest.raises(ValueError, match="pass the whole key"):
        look_up(mirror, "a")


def test_blocking_mirror_knows_its_prefix_too(address):
    with Client(address) as client, client.mirror("flags/") as mirror:
        assert mirror.get("flags/b") is None
        with pytest.raises(ValueError, match="pass the whole key"):
            mirror.get("b")


@pytest.mark.parametrize(
    ("kind", "on_change"),
    [
        (Client, coroutine),
        (Client, partial(coroutine, 1)),
        (Client, generator),
        (AsyncClient, asynchronous_generator),
    ],
)
def test_on_change_that_would_never_run_is_refused(kind, on_change):
    with pytest.raises(TypeError, match="function"):
        kind().mirror("flags/", on_change=on_change)


def test_blocking_client_reports_a_coroutine_that_a_lambda_hides(address, monkeypatch):
    errors = Queue()
    monkeypatch.setattr(threading, "excepthook", errors.put)
    with Client(address) as client, client.lock("job", 60) as lock:
        for work in coroutine, lambda: coroutine(), asynchronous_generator:
            with pytest.raises(TypeError, match="AsyncClient"):
                lock.guard(work)
        assert list(lock.guard(generator)) == [None]
        with client.mirror("flags/", on_change=lambda it: coroutine(it)):
            client.set("flags/a", "on")
            assert errors.get(timeout=DEADLINE).exc_type is TypeError


@pytest.mark.parametrize("neighbour", ["user/1", "user/1-old", "user/10/name"])
def test_delete_prefix_spares_neighbours_unless_it_is_literal(neighbour):
    world = RealWorld()
    client, result = world.client, world.result_of
    result(client.set_all({"user/1/name": "", neighbour: "", "user/2": ""}))
    with pytest.raises(Refused, match=r"write 'user/1/' .* literal=True"):
        result(client.delete_prefix("user/1"))
    assert result(client.delete_prefix("user/1", literal=True)).deleted == 2
    result(client.set("user/1/name", ""))
    assert result(client.delete_prefix("user/1")).deleted == 1
