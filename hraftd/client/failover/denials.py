"""
Decides when the cluster, rather than a single node, has denied access.

A node's users may be out of date, so any other node can overrule its denial by serving
the request. If none does, the denial counts only if it has come from most of the
client's addresses; otherwise the cluster is merely unavailable.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from hraftd.client.responses import Reply

#: A node that lacks a user soon throttles that user's logins too.
_THROTTLED = "login_throttled"

#: The codes of denials, the most informative first.
DENIALS = "not_allowed", "not_authenticated", _THROTTLED


def confirmed_denial(
    denials: Mapping[str, Reply], given: Sequence[str]
) -> Reply | None:
    """
    Return the response to raise, or ``None`` if too few addresses have denied access.

    :param denials: the denials of one request, by address.
    :param given: the addresses that the application supplied.
    """
    replies = [denials[address] for address in given if address in denials]
    replies.sort(key=lambda reply: DENIALS.index(reply.code))
    majority = len(given) // 2 + 1
    if len(replies) < majority:
        return None
    # Throttling says nothing about the password, so it cannot confirm a denial.
    weakest = replies[majority - 1]
    return weakest if weakest.code == _THROTTLED else replies[0]
