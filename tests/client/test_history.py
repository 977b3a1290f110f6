"""The requests with which the client reads the lasting history."""

from urllib.parse import parse_qsl, urlsplit

import pytest

from tests.client import A, FakeResponse, World

NO_SUCH_KEY = FakeResponse(404, {"error": "no such key", "code": "key_not_found"})


def page(*indexes, more):
    unknown = dict.fromkeys(("time", "user", "address", "old_value", "value"))
    changes = [
        {"write": str(it), "index": it, "key": "app/a", "temporary": False, **unknown}
        for it in indexes
    ]
    completeness = {"complete_after": 0, "complete_after_time": None}
    return FakeResponse(200, {"changes": changes, "more": more, **completeness})


def queries(world):
    return [dict(parse_qsl(urlsplit(it.target).query)) for it in world.asked]


@pytest.mark.parametrize(
    ("last", "indexes"), [(page(9, more=False), [6, 9]), (page(more=True), [6])]
)
def test_pages_are_read_from_the_given_start_until_the_last_or_an_empty_one(
    last, indexes
):
    world = World(A)
    world[A].script.extend([page(6, more=True), last])
    history = world.result_of(world.client.history("app/", after=5, since=60))
    assert [change.index for change in history.changes] == indexes
    bounds = [(it["after"], float(it["since"])) for it in queries(world)]
    assert bounds == [("5", 60), ("6", 60)]


@pytest.mark.parametrize(("kept", "key"), [("app/", None), ("other/", "app")])
def test_missing_key_is_left_out_only_if_it_names_a_kept_prefix(kept, key):
    world = World(A)
    world[A].script.append(FakeResponse(200, {"prefixes": [kept]}))
    world[A].otherwise = lambda asked: (
        page(more=False) if "/history" in asked.target else NO_SUCH_KEY
    )
    world.result_of(world.client.history("app"))
    assert queries(world)[-1].get("key") == key


def test_empty_prefix_is_refused_without_a_request():
    world = World(A)
    with pytest.raises(ValueError, match="must not be empty"):
        world.result_of(world.client.erase_history(""))
    with pytest.raises(ValueError, match="must not be empty"):
        world.result_of(world.client.values_at("", 5))
    assert not world.asked
