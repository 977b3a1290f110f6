"""TTLs, prefixes and plain values in the client, against a real node in memory."""

from datetime import timedelta

import pytest

from hraftd.client import Expire, Set, VersionedValue
from tests.client.real_world import RealWorld

pytestmark = pytest.mark.usefixtures("both_transports")


@pytest.fixture
def world() -> RealWorld:
    return RealWorld()


def test_value_method_returns_the_default_only_for_a_missing_key(
    world: RealWorld,
) -> None:
    client, result = world.client, world.result_of
    assert result(client.value("flag")) is None
    assert result(client.value("flag", default="off")) == "off"
    result(client.set("flag", ""))
    assert result(client.value("flag", default="off")) == ""


def test_ttl_can_be_read_and_changed(world: RealWorld) -> None:
    client, result = world.client, world.result_of
    index = result(client.set("a", "1", ttl=timedelta(minutes=2)))
    assert world.get("a") == VersionedValue("1", index)
    assert 118 < world.get("a").ttl <= 120
    assert 118 < result(client.list()).items[0].ttl <= 120
    assert result(client.expire("a", None, if_index=index)) is True
    assert world.get("a").ttl is None
    assert result(client.expire("missing", "1h")) is False
    ran = result(client.transact([], [Expire("a", "1h"), Set("b", "", keep_ttl=True)]))
    assert ran.results == (True, ran.index)
    assert world.get("a").ttl > 3590
    with pytest.raises(ValueError, match="are mutually exclusive"):
        client.set("a", "2", ttl=1, keep_ttl=True)


@pytest.mark.medium
def test_update_keeps_the_ttl(world: RealWorld) -> None:
    client, result = world.client, world.result_of
    result(client.set("a", "1", ttl=100))
    result(client.set("b", "1"))
    world.clock.pump([0.1] * 100)
    for key in "ab":
        assert result(client.update(key, lambda value: value + "1")).value == "11"
    assert 85 < world.get("a").ttl < 91
    assert world.get("b").ttl is None
    result(client.update("a", lambda value: value, ttl=500))
    assert world.get("a").ttl > 490


def test_delete_prefix_deletes_matching_keys_and_refuses_an_empty_prefix(
    world: RealWorld,
) -> None:
    client, result = world.client, world.result_of
    result(client.set_all({"a &/1": "", "a &/2": "", "a": ""}))
    assert result(client.delete_prefix("a &/")).deleted == 2
    assert world.get("a") is not None
    with pytest.raises(ValueError, match="must not be empty"):
        client.delete_prefix("")
