"""An endpoint's path prefix must never make a call act on the wrong key."""

from __future__ import annotations

import pytest

from hraftd.client import Refused
from tests.client import A, FakeResponse, World


@pytest.mark.parametrize("key", ["/a", "a//b", "a/../b", "./a", "a\n"])
def test_key_that_a_proxy_may_rewrite_is_rejected_before_it_is_sent(key: str) -> None:
    world = World(A)
    client = world.new_client((f"http://{A}/hraftd",))
    with pytest.raises(ValueError, match="the proxy may rewrite"):
        client.set(key, "1")
    assert not world.asked


def test_unknown_path_is_not_taken_for_a_missing_key() -> None:
    world = World(A)
    world[A].otherwise = FakeResponse(404, {"error": "no", "code": "path_not_found"})
    with pytest.raises(Refused):
        world.result_of(world.client.get("a"))
