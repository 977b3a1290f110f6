"""Calls the replicated class over plain HTTP, as a program in another language does."""

from __future__ import annotations

import json
from contextlib import closing
from typing import TYPE_CHECKING

from hraftd.client.errors import OutcomeUnknown
from hraftd.client.messages.request import Request, RequestKind
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.situations import Situation
from hraftd.simulator.whole.users.connection import Connection, encode

if TYPE_CHECKING:
    from hraftd.client.responses import Reply
    from hraftd.simulator.whole.users.user import User

_STAY: dict[str, object] = {
    "arrivals": [],
    "breakfast": "07:00:00",
    "mood": 1,
    "beds": [],
}
_LONG_BED = "Bed", "single", (0, 0), "one field too many"

#: Wrong calls, and the status with which a member must refuse each.
_MISTAKES: tuple[tuple[str, object, int], ...] = (
    ("/call/sign", {}, 400),
    ("/call/sign", {"line": 1}, 400),
    ("/call/sign", {"line": "wrong 0", "colour": "red"}, 400),
    ("/call/sign", {"line": "wrong 0", "entry": {"mood": 3}}, 400),
    ("/call/sign", ["wrong 0"], 400),
    ("/call/reserve", {"line": "wrong 0", "stay": _STAY | {"colour": "red"}}, 400),
    ("/call/reserve", {"line": "wrong 0", "stay": _STAY | {"beds": [_LONG_BED]}}, 400),
    ("/call/read", {}, 404),
    ("/call/_add", {"line": "wrong 0"}, 404),
    ("/query/sign", {"line": "wrong 0"}, 404),
    ("/query/room_of", {"line": None}, 400),
    ("/call/sign?class=Another", {"line": "wrong 0"}, 404),
)


async def _send(user: User, target: str, body: bytes, key: str) -> Reply | None:
    connection = await Connection.open(user)
    if connection is None:
        return None
    headers = {"Idempotency-Key": key}
    request = Request(RequestKind.WRITE, "POST", target, headers=headers, body=body)
    with closing(connection):
        return await connection.send(encode(request, user.rng))


async def make_mistake(user: User) -> None:
    target, arguments, status = user.rng.choice(_MISTAKES)
    reply = await _send(user, target, json.dumps(arguments).encode(), "mistake")
    if reply is not None and reply.status not in (status, 503):
        details = f"{target} with {arguments} gets {reply.status} {reply.content}"
        user.verdict.fail(Promise.REPLICATED, details)


async def sign_with_retries(user: User, _: object, line: str) -> int:
    """Make a call, and repeat it with its age. All answers must be the same."""
    # A large body is checked in another way.
    body = json.dumps({"line": line}).encode() + b" " * user.rng.choice((0, 3000))
    key = line.replace(" ", "-")
    began = user.now
    start = user.history.start()
    positions: list[int] = []
    for attempt in range(3):
        # The first attempt may have been lost before it reached any member.
        is_retry = attempt > 0 or user.rng.random() < 0.3
        query = f"?age={int(user.now - began) + 30}" if is_retry else ""
        reply = await _send(user, f"/call/sign{query}", body, key)
        if reply is not None and reply.status == 200:
            positions.append(reply.content["result"])
        elif reply is not None and reply.status == 409:
            user.count(Situation.FORGOTTEN_CALL)
        await user.sleep(user.rng.choice((0.0, 0.5)))
    if len(set(positions)) > 1 and not user.history.is_undone_since(start):
        user.verdict.fail(Promise.REPLICATED, f"{line} got the positions {positions}")
    if not positions:
        raise OutcomeUnknown("no attempt has succeeded")
    return positions[0]
