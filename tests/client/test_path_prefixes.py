"""A proxy must never make a call act on the wrong key."""

import pytest

from hraftd.client import PreconditionFailed, Refused
from tests.client import A, FakeResponse, World
from tests.client.real_world import RealWorld, record_requests

REWRITTEN = [
    "/a",
    "a/",
    "a//b",
    "a/../b",
    ".",
    "a\n",
    "a%2Fb",
    "a?b",
    "a#b",
    "a\\b",
    "a;b",
]


@pytest.mark.parametrize("key", [*REWRITTEN, "a/b.c/.d", "é: x"])
def test_key_works_alike_but_stays_out_of_the_path_if_a_proxy_may_rewrite_it(key):
    world = RealWorld()
    client, result = world.client, world.result_of
    paths = record_requests(client)
    result(world.other.set(f"{key}z", "a neighbour"))
    assert result(client.get(key)) is None
    assert result(client.expire(key, 60)) is False
    index = result(client.set(key, "1", ttl=60, if_absent=True))
    for stale in (
        lambda: client.set(key, "2", if_absent=True),
        lambda: client.set(key, "2", if_index=index + 1),
        lambda: client.expire(key, None, if_index=index + 1),
        lambda: client.delete(key, if_index=index + 1),
    ):
        with pytest.raises(PreconditionFailed) as failed:
            result(stale())
        assert (failed.value.found.value, failed.value.found.index) == ("1", index)
        assert failed.value.code == "precondition_failed"
    updated = result(client.update(key, lambda old: f"{old}0"))
    found = result(client.get(key))
    assert (found.value, found.index) == ("10", updated.index)
    assert 0 < found.ttl <= 60
    assert result(client.expire(key, None)) is True
    assert result(client.get(key)).ttl is None
    assert result(client.delete(key, if_index=found.index))
    assert not result(client.delete(key))
    assert any(path.startswith("/key/") for path in paths) == (key not in REWRITTEN)


def test_unknown_path_is_not_taken_for_a_missing_key() -> None:
    world = World(A)
    world[A].otherwise = FakeResponse(404, {"error": "no", "code": "path_not_found"})
    with pytest.raises(Refused):
        world.result_of(world.client.get("a"))
