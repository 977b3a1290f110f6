"""
Clients that never repeat a call, for schedules that have only planned work.

Each stays with one node until that node tells it to leave, and then connects to
another. They pause too briefly for a connection to count as idle.
"""

from __future__ import annotations

import json
from base64 import b64encode
from contextlib import suppress
from typing import TYPE_CHECKING

from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.users.conformance.etcd_clients import GrpcClient
from hraftd.simulator.whole.users.conformance.rounds import (
    Inconclusive,
    Round,
    http_request,
)
from hraftd.simulator.whole.users.connection import Connection

if TYPE_CHECKING:
    from hraftd.simulator.whole.users.user import User

#: The longest pause between two calls, in seconds.
_PAUSE = 0.08

#: No other check follows this key.
_KEY = "~planned"
_IN_JSON = json.dumps({"key": b64encode(_KEY.encode()).decode()}).encode()

_HTTP_REQUESTS = (
    http_request("PUT", f"/key/{_KEY}?forward", body=b"1"),
    http_request("GET", f"/key?prefix={_KEY}&level=linearizable"),
    http_request("POST", "/v3/kv/put", body=_IN_JSON),
    http_request("POST", "/v3/kv/range", body=_IN_JSON),
)


async def _choose_host(user: User) -> str | None:
    """Return the host of a voter in a cluster that has formed; ``None`` when done."""
    while not user.is_done:
        await user.sleep(user.rng.uniform(0, _PAUSE))
        member = user.rng.choice(user.cluster.members)
        is_voter = member.node and member.node.server.configuration.is_voter(member.id)
        if is_voter and user.cluster.availability.current.is_healthy:
            return member.host
    return None


def _judge(user: User, host: str, outcome: object, *, is_success: bool) -> None:
    user.cluster.transcript.seen["Judged during planned work"] += 1
    is_excused = user.cluster.options.limits.may_overload
    if not (is_success or is_excused or host in user.cluster.removed_hosts):
        user.verdict.fail(Promise.PLANNED_WORK, f"a call to {host} ends with {outcome}")


async def use_http_without_retries(user: User, who: str) -> None:
    """Use hraftd's API and etcd's JSON API on keep-alive connections."""
    while host := await _choose_host(user):
        if (connection := await Connection.open(user, host)) is None:
            continue
        user.say(who, f"moves to {host}")
        while not user.is_done:
            reply = await connection.send(user.rng.choice(_HTTP_REQUESTS))
            _judge(user, host, reply, is_success=bool(reply and reply.status == 200))
            if reply is None or reply.headers.get("connection") == "close":
                break
            await user.sleep(user.rng.uniform(0, _PAUSE))
        connection.close()


async def use_grpc_without_retries(user: User, who: str) -> None:
    """Use etcd's gRPC API, if ``h2`` is installed."""
    while host := await _choose_host(user):
        round_ = Round(user, who, user.rng, 0)
        with suppress(ImportError, Inconclusive), round_.resources:
            client = GrpcClient(round_, host)
            # As in etcd, a call that requires a leader fails during a transfer.
            client.metadata["hasleader"] = "false"
            await client.connect()
            user.say(who, f"moves to {host}")
            while not (user.is_done or client.is_told_to_leave):
                method = round_.one_of("put", "range")
                call = await client.complete(method, {"key": _KEY.encode()})
                _judge(user, host, call.status, is_success=call.status == (0, ""))
                await user.sleep(user.rng.uniform(0, _PAUSE))
