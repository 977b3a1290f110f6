"""
Clients that try every kind of credentials at every node that has ever been a member.

They keep passwords and tokens for longer than those are valid. Whether a node served or
denied a request is judged by :mod:`hraftd.simulator.whole.checks.rights`; any other
answer means nothing.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from contextlib import suppress
from typing import TYPE_CHECKING

from hraftd.client.messages.request import Request, RequestKind
from hraftd.simulator.whole.checks.rights import ADMIN, Credentials
from hraftd.simulator.whole.users.conformance.etcd_clients import GrpcClient
from hraftd.simulator.whole.users.conformance.rounds import Inconclusive, Round
from hraftd.simulator.whole.users.connection import Connection, encode

if TYPE_CHECKING:
    from hraftd.simulator.whole.checks.rights import RightsHistory
    from hraftd.simulator.whole.users.connection import Response
    from hraftd.simulator.whole.users.user import User

#: The keys that roles grant, alone or by their prefix, and the users besides root.
KEYS = "r/a", "r/b", "s/a"
NAMES = "ann", "bob"

#: The gRPC codes for a missing user, a missing right and an invalid token.
_DENIALS = 3, 7, 16

#: A connection lasts long enough for its node to be cut off and to miss a revocation.
_GRPC_CALLS = 12

#: The listing of a new node before it has reached a member. That node cannot know of
#: any users, but it has nothing to reveal either.
_NO_STATE = {"index": 0, "keys": [], "more": False}


def base64(text: str) -> str:
    return b64encode(text.encode()).decode()


def basic(name: str, password: str) -> str:
    return f"Basic {base64(f'{name}:{password}')}"


async def ask(
    user: User, host: str, line: str, header: str | None, fields: object = None
) -> Response | None:
    """Send one request to a host; return ``None`` if there is no response."""
    if (connection := await Connection.open(user, host)) is None:
        return None
    try:
        return await connection.send(_encoded(user, line, header, fields))
    finally:
        connection.close()


def _encoded(user: User, line: str, header: str | None, fields: object) -> bytes:
    method, path, *query = line.replace("?", " ").split()
    parameters = dict(each.split("=") for each in query)
    headers = {} if header is None else {"Authorization": header}
    body = None if fields is None else json.dumps(fields).encode()
    request = Request(RequestKind.LOCAL, method, path, parameters, headers, body)
    return encode(request, user.rng)


def is_denial(response: Response) -> bool:
    return response.status in (401, 403) or b"user name is empty" in response.body


class Intruder:
    """One such client."""

    def __init__(self, user: User, rights: RightsHistory) -> None:
        self._user = user
        self._rights = rights
        self._rng = user.rng
        #: The credentials that it has collected, each with its header.
        self._known: list[tuple[Credentials | None, str | None]] = [(None, None)]

    async def run(self) -> None:
        """Make random requests until the user is done, without waiting for each."""
        attempts = self._log_in, self._use_json, self._use_grpc, self._watch
        number = 0
        while await self._user.continues():
            number += 1
            [attempt] = self._rng.choices(attempts, (1, 5, 2, 1))
            hosts = [it.host for it in self._user.cluster.machines]
            who = f"{self._user.name}.{number}"
            self._user.start(who, attempt(self._rng.choice(hosts)))

    def _choose(self) -> tuple[Credentials | None, str | None]:
        """Return recent credentials, or none."""
        return self._rng.choice([self._known[0], *self._known[-3:]])

    def _judge(
        self,
        what: str,
        began: float,
        credentials: Credentials | None,
        need: tuple[str, str],
        is_served: bool,
    ) -> None:
        user = self._user
        user.cluster.transcript.seen["Served" if is_served else "Denied"] += 1
        user.say(user.name, f"{what} with {credentials}: {is_served=}")
        self._rights.judge(what, began, credentials, need, is_served=is_served)

    async def _log_in(self, host: str) -> None:
        name = self._rng.choice((*NAMES, *NAMES, "root"))
        began = self._user.now
        if (password := self._rights.newest.passwords.get(name)) is None:
            return
        if self._rng.random() < 0.2:
            self._known.append((Credentials(name, password), basic(name, password)))
            return
        line = "POST /v3/auth/authenticate"
        fields = {"name": name, "password": password}
        response = await ask(self._user, host, line, None, fields)
        if response is not None and response.status == 200:
            periods = frozenset(it.period for it in self._rights.possible_since(began))
            credentials = Credentials(name, password, periods)
            self._known.append((credentials, response.content["token"]))

    async def _use_json(self, host: str) -> None:
        credentials, header = self._choose()
        began = self._user.now
        key = self._rng.choice(KEYS)
        named = {"key": base64(key)}
        line, fields, need = self._rng.choice(
            (
                ("POST /v3/kv/range", named, ("read", key)),
                ("POST /v3/kv/range", named | {"serializable": "true"}, ("read", key)),
                ("POST /v3/kv/put", named | {"value": self._stamp()}, ("write", key)),
                ("POST /v3/kv/put", named | {"value": self._stamp()}, ("write", key)),
                ("GET /key?level=none", None, ADMIN),
                ("GET /key", None, ADMIN),
                ("GET /backup?level=none", None, ADMIN),
            )
        )
        response = await ask(self._user, host, line, header, fields)
        if response is None or response.content == _NO_STATE:
            return
        if response.status == 200 or is_denial(response):
            what = f"{line} {key} at {host}"
            self._judge(what, began, credentials, need, response.status == 200)

    def _stamp(self) -> str:
        """Return a value that says when its put began."""
        return base64(repr(self._user.now))

    async def _use_grpc(self, host: str) -> None:
        """Repeat a call on one connection, since the first one takes no shortcut."""
        user = self._user
        credentials, header = self._choose()
        round_ = Round(user, user.name, self._rng, 0)
        with round_.resources, suppress(Inconclusive, ImportError):
            client = GrpcClient(round_, host)
            client.metadata = {} if header is None else {"token": header}
            await client.connect()
            kind = self._rng.choice(("range", "serializable", "serializable", "put"))
            for _ in range(_GRPC_CALLS):
                key = self._rng.choice(KEYS)
                began = user.now
                more: dict[str, object] = {"serializable": kind == "serializable"}
                method = "range"
                access = "read"
                if kind == "put":
                    method = "put"
                    access = "write"
                    more = {"value": repr(began).encode()}
                stream = await client.complete(method, {"key": key.encode(), **more})
                if stream.status is not None and stream.status[0] in (0, *_DENIALS):
                    what = f"gRPC {method} {key} at {host}"
                    need = (access, key)
                    self._judge(what, began, credentials, need, not stream.status[0])
                await user.sleep(self._rng.uniform(0, 0.5))

    async def _watch(self, host: str) -> None:
        """Judge each event as a read that began together with the event's put."""
        user = self._user
        credentials, header = self._choose()
        if (connection := await Connection.open(user, host)) is None:
            return
        key = self._rng.choice(KEYS)

        def received(chunk: bytes) -> None:
            for line in chunk.splitlines():
                for event in json.loads(line)["result"].get("events", ()):
                    began = float(b64decode(event["kv"]["value"]))
                    what = f"an event of {key} at {host}"
                    self._judge(what, began, credentials, ("read", key), True)

        connection.on_chunk = received
        fields = {"create_request": {"key": base64(key)}}
        connection.send(_encoded(user, "POST /v3/watch", header, fields))
        await user.sleep(self._rng.uniform(1, 6))
        connection.close()
