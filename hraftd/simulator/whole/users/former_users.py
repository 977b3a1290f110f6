"""
Clients of a secure cluster, which keep using passwords after those have lost rights.

:mod:`hraftd.simulator.whole.checks.removals` judges every value that they see or write.
"""

from __future__ import annotations

import re
from itertools import count
from typing import TYPE_CHECKING

from attrs import evolve

from hraftd.client.messages.request import Request, RequestKind
from hraftd.simulator.whole.checks.removals import Right
from hraftd.simulator.whole.security import ADMIN_PASSWORD
from hraftd.simulator.whole.users.connection import Connection, encode

if TYPE_CHECKING:
    from hraftd.simulator.whole.checks.removals import Removals
    from hraftd.simulator.whole.users.connection import Response
    from hraftd.simulator.whole.users.user import User

KEYS = "a", "b"

_VALUE = re.compile(rb"value-\w+-\d+-")
_LEVELS = "none", "local", "lease", "linearizable", "linearizable", "strong"


class FormerUser:
    """One such client."""

    def __init__(self, user: User, removals: Removals, passwords: list[str]) -> None:
        """:param passwords: the few that are valid or recent, which keep changing."""
        self._user = user
        self._rng = user.rng
        self._removals = removals
        self._passwords = passwords
        self._numbers = count()

    async def run(self) -> None:
        """Make random requests until the user is done, without waiting for each."""
        user = self._user
        while await user.continues():
            [attempt] = self._rng.choices(
                (self._write, self._read, self._watch), (9, 6, 1)
            )
            # The administrator's writes keep newer values coming.
            password = self._rng.choice([ADMIN_PASSWORD, *self._passwords])
            host = self._rng.choice(user.cluster.members).host
            running = attempt(host, password, self._rng.choice(KEYS))
            user.start(f"{user.name}.{next(self._numbers)}", running)

    async def _write(self, host: str, password: str, key: str) -> None:
        value = f"value-{self._user.name}-{next(self._numbers)}-"
        right = Right(password, "write", key)
        self._removals.begin_write(right, value)
        query = {"forward": "true"}
        put = Request(
            RequestKind.LOCAL, "PUT", f"/key/{key}", query, body=value.encode()
        )
        await self._ask(host, right, put)

    async def _read(self, host: str, password: str, key: str) -> None:
        query = {"level": self._rng.choice(_LEVELS)}
        path, query = self._rng.choice(
            (
                (f"/key/{key}", query),
                (f"/key/{key}", {}),
                ("/key", query | {"prefix": key}),
            )
        )
        get = Request(RequestKind.LOCAL, "GET", path, query)
        await self._ask(host, Right(password, "read", key), get)

    async def _ask(self, host: str, right: Right, request: Request) -> None:
        user = self._user
        began = user.now
        response = await ask_as(user, host, right.password, request)
        self._removals.judge_writes()
        if response is None:
            return
        user.say(user.name, f"{right} at {host} from {began:.4f}: {response.status}")
        user.cluster.transcript.seen[f"{right.access}: {response.status}"] += 1
        if response.status in (401, 403):
            self._removals.judge_denial(right, began, host)
        self._judge(right.password, response.body)

    async def _watch(self, host: str, password: str, key: str) -> None:
        user = self._user
        if (connection := await Connection.open(user, host)) is None:
            return
        connection.on_chunk = lambda chunk: self._judge(password, chunk)
        watch = Request(RequestKind.STREAM, "GET", "/watch", {"prefix": key})
        connection.send(_encoded(user, password, watch))
        await user.sleep(self._rng.uniform(1, 4))
        connection.close()

    def _judge(self, password: str, received: bytes) -> None:
        for value in _VALUE.findall(received):
            self._removals.judge_read(password, value.decode())


async def ask_as(
    user: User, host: str, password: str, request: Request
) -> Response | None:
    """Send one request to a host; return ``None`` if there is no response."""
    if (connection := await Connection.open(user, host)) is None:
        return None
    try:
        return await connection.send(_encoded(user, password, request))
    finally:
        connection.close()


def _encoded(user: User, password: str, request: Request) -> bytes:
    headers = {"Authorization": f"Bearer {password}"}
    return encode(evolve(request, headers=headers), user.rng)
