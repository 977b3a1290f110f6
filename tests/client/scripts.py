"""Responses and events for the scripts of fake nodes."""

import json
from typing import TYPE_CHECKING, Any

from tests.client import (
    HEAD,
    FakeResponse,
    ReceivedRequest,
    World,
    busy,
    chunk,
    done,
    led_by,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.client import FakeNode


def event(kind: str, key: str, value: str | None, index: int, last: bool = True) -> str:
    data = json.dumps({"key": key, "value": value, "index": index})
    place = f"id: {index}\n" if last else ""
    return f"event: {kind}\n{place}data: {data}\n\n"


def tell(node: FakeNode, *messages: str) -> None:
    """Send messages on the node's most recent connection."""
    node.open[-1].say(chunk("".join(messages).encode()))


def watched(world: World, **options: Any) -> tuple[Any, list[Any]]:
    """Start a watch, and return it with a list that collects its events."""
    watch = world.client.watch("p/", **options)
    seen: list[Any] = []

    def again(change: Any) -> None:
        seen.append(change)
        watch.__anext__().addCallbacks(again, lambda failure: seen.append(failure))

    watch.__anext__().addCallbacks(again, lambda failure: seen.append(failure))
    world.pass_time(0.1)
    return watch, seen


FORBIDDEN = FakeResponse(403, {"error": "no", "code": "not_allowed"})

#: The index of a write that a follower has forwarded.
FORWARDED = 5


def follower_of(leader: str) -> Callable[[ReceivedRequest], Any]:
    return lambda asked: (
        done(FORWARDED) if "forward" in asked.target else led_by(leader)
    )


def page(value: str) -> FakeResponse:
    keys = [{"key": "k", "value": value, "index": 5}]
    return FakeResponse(200, {"index": 5, "keys": keys, "more": False})


#: What a node does with each request during an outage.
OUTAGES = {
    "silent": "silent",
    "lost": "lost",
    "no leader": busy(),
    "only streams": lambda asked: HEAD if "/watch" in asked.target else busy(),
}


def serve_one_key(asked: ReceivedRequest) -> object:
    return HEAD if "/watch" in asked.target else page("1")
