"""A test with a test store cannot reach another cluster through an earlier client."""

from contextlib import closing, nullcontext
from types import SimpleNamespace

import pytest

from hraftd.common.isolation import OutsideTestStore, isolated
from hraftd.testing.plugin import pytest_runtest_protocol
from tests.client import A
from tests.client.real_world import RealWorld, leave, take
from tests.testing.subprocesses import ALONE, NO_AUTOLOAD, PYTEST, run

STORE = "127.0.0.1:1"

CALLS = {
    "get": lambda client: client.get("k"),
    "delete_prefix": lambda client: client.delete_prefix("k/"),
    "update": lambda client: client.update("k", str),
    "lock": lambda client: client.lock("job", 9).acquire(),
    "present": lambda client: client.present("k", "", 9).__aenter__(),
    "watch": lambda client: client.watch("k").__aenter__(),
    "mirror": lambda client: client.mirror("k", required=False).start(),
    "backup": lambda client: client.backup(len, endpoint=A),
}

SUITE = """
import pytest
from hraftd import Client

early = Client("127.0.0.1:1", wait_for_nodes=False)

@pytest.fixture
def cleanup():
    with pytest.raises(RuntimeError, match="real cluster"):
        early.delete("k")

def test_with_a_store(hraftd_client):
    with pytest.raises(RuntimeError, match="real cluster"):
        early.delete("k")
    Client.from_env().set("k", "v")
    assert hraftd_client.value("k") == "v"

def test_earlier_fixture(cleanup, hraftd_client):
    pass
"""


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_only_an_earlier_client_of_another_cluster_is_refused(call):
    world = RealWorld()
    with isolated(STORE), pytest.raises(OutsideTestStore):
        world.result_of(call(world.client))
    assert not world.result_of(world.other.list())
    with isolated(STORE):
        world.result_of(world.new_client((A,)).get("k"))
    with isolated(A):
        world.result_of(world.client.get("k"))


def test_earlier_mirror_and_lock_outlast_the_test():
    world = RealWorld()
    mirror = world.result_of(world.client.mirror("k").start())
    lock = take(world, world.client.lock("job", 3))
    with isolated(STORE):
        with pytest.raises(OutsideTestStore):
            mirror.get("k")
        world.close_gate()
        world.open_gate()
        world.pass_time(5)
    world.result_of(mirror.wait_for(world.result_of(world.other.set("k", "v"))))
    assert mirror["k"] == "v"
    leave(world, lock)


@pytest.mark.parametrize("fixtures", [[], ["_hraftd_controller"]])
def test_plugin_isolates_only_a_test_that_has_a_store(fixtures):
    world = RealWorld()
    item = SimpleNamespace(fixturenames=fixtures)
    with closing(pytest_runtest_protocol(item)) as run:
        next(run)
        with pytest.raises(OutsideTestStore) if fixtures else nullcontext():
            world.get("k")


@pytest.mark.slow
@pytest.mark.parametrize("is_shared", ["false", "true"])
def test_fixtures_refuse_a_client_that_was_created_at_import(tmp_path, is_shared):
    line = [*PYTEST, *ALONE, "-o", f"hraftd_shared_store={is_shared}"]
    assert "2 passed" in run(tmp_path, SUITE, line, **NO_AUTOLOAD)
