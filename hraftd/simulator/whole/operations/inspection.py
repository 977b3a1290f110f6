"""Checks of what nodes tell an operator over HTTP after a slip."""

from __future__ import annotations

import re
from contextlib import closing
from typing import TYPE_CHECKING

from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.users.connection import Connection

if TYPE_CHECKING:
    from hraftd.client.responses import Reply
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.users.user import User

#: The responses to these requests would claim that the node's data is current.
_CURRENT = "/backup", "/readyz", "/key?level=lease", "/key?level=linearizable"

_FORMER_MEMBER = re.compile("this node was removed from|^the cluster was recovered")


async def get(user: User, machine: Machine, *paths: str) -> list[Reply]:
    """
    Send requests to a node on one connection, and return their responses.

    The result is empty if any response is missing, so all responses come from the same
    run of the node.

    :param paths: each may begin with a method other than ``GET``.
    """
    # The operator logs in to the machine, even if it is out of the clients' reach.
    logins = user.cluster.network.logins
    link = user.reactor.program.host, machine.host
    logins.append(link)
    connection = await Connection.open(user, machine.host)
    logins.remove(link)
    replies = []
    if connection is not None:
        with closing(connection):
            for path in paths:
                line = path if " " in path else f"GET {path}"
                request = f"{line} HTTP/1.1\r\nHost: {machine.address}\r\n\r\n"
                replies.append(await connection.send(request.encode()))
    return [] if None in replies else list(filter(None, replies))


async def check_former_member(user: User, machine: Machine) -> None:
    """Check that a node which says that it is no longer a member acts accordingly."""
    replies = await get(user, machine, "/status", *_CURRENT, "/status")
    if not replies:
        return
    before, *responses, after = replies
    reasons = (status.content["leaderless"] or "" for status in (before, after))
    if not all(map(_FORMER_MEMBER.search, reasons)):
        return
    user.cluster.transcript.count("inspected a former member", "ops", machine.id)
    for path, response in zip(_CURRENT, responses, strict=True):
        if response.status == 200:
            details = f"{machine.id} is no longer a member, but serves {path}"
            user.verdict.fail(Promise.OPERATIONS, details)


async def until_clusters_are_reported(user: User, machines: list[Machine]) -> None:
    """Wait until all nodes are in clusters, and those with ``--join`` know of all."""
    while True:
        statuses = {
            machine: reply.content
            for machine in machines
            for reply in await get(user, machine, "/status")
        }
        clusters = {status["cluster"] for status in statuses.values()}
        if len(statuses) == len(machines) and None not in clusters:
            unreported = [
                clusters
                - {status["cluster"]}
                - {other["cluster"] for other in status["other_clusters"]}
                for machine, status in statuses.items()
                if machine.joins
            ]
            if not any(unreported):
                return
        await user.sleep(0.5)
