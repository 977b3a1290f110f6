"""A result is false if nothing was done or found, or it refuses to be a truth value."""

from contextlib import aclosing

import pytest

import hraftd
from hraftd import (
    Absent,
    AsyncClient,
    ChangedAt,
    Client,
    Delete,
    Exists,
    Expire,
    Get,
    HasValue,
    Set,
)
from tests.client import A
from tests.client.real_world import RealWorld

#: Calls that do or find something only if the key "a" exists, with an empty value.
CALLS = {
    "VersionedValue": lambda client: client.get("a"),
    "Deleted": lambda client: client.delete("a"),
    "DeletedKeys": lambda client: client.delete_prefix("a", literal=True),
    "Page": lambda client: client.list("a"),
    "TransactionResult": lambda client: client.transact(
        [Exists("a")], [], [Set("b", "")]
    ),
    "Elected": lambda client: anext(client.election("a", "", 60).observe()),
}

#: What the clients return before they have done anything.
UNSTARTED = {
    "Lock": lambda client: client.lock("a", 60),
    "Semaphore": lambda client: client.semaphore("a", limit=2, ttl=60),
    "Election": lambda client: client.election("a", "me", 60),
    "Presence": lambda client: client.present("a", "", 60),
    "Watch": lambda client: client.watch("a", after=0),
    "items": lambda client: client.items("a"),
    "observe": lambda client: client.election("a", "me", 60).observe(),
    "condition": lambda client: client.lock("a", 60).condition,
}

CONDITIONS = Exists("a"), Absent("a"), HasValue("a", ""), ChangedAt("a", 1)

#: These exist only if something was done or found.
ALWAYS_TRUE = {
    "Change",
    "Event",
    "Item",
    "Leader",
    "Restored",
    "SnapshotInfo",
    "Undone",
}

NEVER_RETURNED = {"Client", "Delete", "Expire", "Get", "Set"}


def test_every_public_class_is_covered() -> None:
    public = {name: getattr(hraftd, name) for name in hraftd.__all__}
    classes = {
        name.removeprefix("Async").removeprefix("Twisted")
        for name, it in public.items()
        if isinstance(it, type) and not issubclass(it, Exception)
    }
    conditions = {type(it).__name__ for it in CONDITIONS}
    covered = {*CALLS, *UNSTARTED, *conditions, *ALWAYS_TRUE, *NEVER_RETURNED}
    assert classes - covered == {"History", "Mirror"}


@pytest.mark.parametrize("name", CALLS)
def test_result_is_true_only_if_something_was_done_or_found(name) -> None:
    world = RealWorld()

    async def call():
        return await CALLS[name](world.client)

    assert not world.result_of(call())
    world.result_of(world.client.set("a", ""))
    result = world.result_of(call())
    assert (type(result).__name__, bool(result)) == (name, True)


@pytest.mark.parametrize("operation", [Get("a"), Delete("a"), Expire("a", 60)])
def test_result_of_an_operation_is_true_only_if_its_key_exists(operation) -> None:
    world = RealWorld()

    def run(operation):
        return world.result_of(world.client.transact([], [operation])).results[0]

    assert not run(operation)
    assert run(Set("a", ""))
    assert run(operation)


@pytest.mark.parametrize("make", UNSTARTED.values(), ids=UNSTARTED)
def test_unstarted_object_is_not_a_truth_value(make) -> None:
    for client in RealWorld().client, Client(A), AsyncClient(A):
        with pytest.raises(TypeError, match="has no truth value"):
            bool(make(client))


@pytest.mark.parametrize("condition", CONDITIONS)
def test_condition_is_not_a_truth_value(condition) -> None:
    with pytest.raises(TypeError, match="pass it to transact"):
        bool(condition)


def test_history_is_true_only_if_it_has_changes() -> None:
    change = hraftd.Change("7", 7, None, None, None, "a", None, "", False)
    assert hraftd.History((change,), 0, None)
    assert not hraftd.History((), 0, None)


def test_mirror_is_true_only_if_it_has_keys() -> None:
    world = RealWorld()
    mirror = world.client.mirror("a")
    with pytest.raises(RuntimeError, match="not been started"):
        bool(mirror)
    assert not world.result_of(mirror.start())
    world.result_of(mirror.wait_for(world.result_of(world.client.set("a", ""))))
    assert mirror


def test_iterator_can_still_be_closed() -> None:
    world = RealWorld()
    world.result_of(world.client.set_all({"a": "", "b": ""}))

    async def main() -> list[str]:
        async with aclosing(world.client.items()) as items:
            first = await anext(items)
        return [first.key] + [item.key async for item in items]

    assert world.result_of(main()) == ["a"]


@pytest.mark.medium
def test_blocking_iterator_can_still_be_closed(address: str) -> None:
    with Client(address) as client:
        client.set_all({"closing/a": "", "closing/b": ""})
        items = client.items("closing/")
        assert next(items).key == "closing/a"
        items.close()
        assert [*items] == []
