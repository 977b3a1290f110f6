"""A listing shows the state of its first page, on whichever nodes it continues."""

import pytest
from attrs import evolve
from twisted.internet.defer import Deferred

from hraftd.client import Compacted
from hraftd.node.kv.commands import Delete, Set
from tests.client.chaos import KEYS, MirroredCluster
from tests.client.real_world import RealWorld
from tests.tools.servers import member

OLD = dict.fromkeys(KEYS, "old")


class ListedCluster(MirroredCluster):
    """A cluster with a listing of which one page has been read."""

    def __init__(self, level=None) -> None:
        super().__init__()
        self.client._session.page_keys = 2
        self.commit(Set(tuple(OLD.items())))
        self.items = self.client.items("p/", level=level)
        self.first = self.result_of(anext(self.items))

    def commit(self, command: Set | Delete) -> None:
        self.write(command)
        self.pass_time(0.5)

    def result_of(self, work):
        async def wait():
            return await work

        results = []
        Deferred.fromCoroutine(wait()).addBoth(results.append)
        for _ in range(600):
            if not results:
                self.pass_time(0.05)
        [result] = results
        if hasattr(result, "raiseException"):
            result.raiseException()
        return result

    def finish(self) -> dict[str, str]:
        async def rest():
            return [item async for item in self.items]

        return {it.key: it.value for it in (self.first, *self.result_of(rest()))}


@pytest.mark.parametrize("level", [None, "local"])
def test_listing_continues_on_another_node(level) -> None:
    world = ListedCluster(level=level)
    world.commit(Delete(KEYS[-1]))
    world.commit(Set(((KEYS[-2], "new"), ("p/z", "new"))))
    world.group.cut("a")
    del world.network.sites[member("a").http]
    for connection in world.network.open_connections:
        connection.server.reset()
    assert world.finish() == OLD


@pytest.mark.parametrize("forgetful", ["a", "ab", "abc"])
def test_listing_fails_only_if_no_node_knows_its_state(forgetful) -> None:
    world = ListedCluster()
    world.commit(Delete(KEYS[-1]))
    for name in forgetful:
        world.group.stores[name].history.forget()
    if forgetful == "abc":
        with pytest.raises(Compacted, match="list the keys again"):
            world.finish()
    else:
        assert world.finish() == OLD


def test_node_that_lags_does_not_serve_a_later_index() -> None:
    world = ListedCluster()
    world.group.cut("c")
    world.commit(Delete(KEYS[-1]))
    index = world.result_of(world.client.list()).index
    pending = world.cluster.start("c", "GET", f"/key?at={index}&level=none")
    world.pass_time(0.2)
    assert not pending.called
    world.group.heal()
    assert [it["key"] for it in world.cluster.wait(pending).json["keys"]] == KEYS[:-1]


@pytest.mark.parametrize("change", [{"cluster": "another"}, {"index": 10**9}])
def test_page_of_another_cluster_is_not_continued(change) -> None:
    world = ListedCluster()
    first = world.result_of(world.client.list(limit=1))
    world.commit(Delete(KEYS[-1]))
    assert len(world.result_of(world.client.list(at=first)).items) == len(KEYS)
    with pytest.raises(Compacted) as caught:
        world.result_of(world.client.list(at=evolve(first, **change)))
    assert caught.value.code == "unknown_index"


@pytest.mark.parametrize(("limit", "size"), [(1, 1), (3, 2), (None, 2)])
def test_page_has_as_many_keys_as_wanted_up_to_the_page_size(limit, size) -> None:
    world = RealWorld()
    world.result_of(world.client.set_all(dict.fromkeys("abc", "")))
    world.client._session.page_keys = 2
    page = world.result_of(world.client._page_reader("", None).read(None, limit))
    assert len(page.items) == size
