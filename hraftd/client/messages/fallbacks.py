"""What the client needs only for nodes that run an older release."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Mapping

#: The statuses with which ``keep_ttl`` is refused by a node older than 0.4.0, and by a
#: cluster that contains such a node.
CANNOT_KEEP_TTL = 400, 409
_SHORTEST_TTL = 0.001

#: What releases 0.1.0 to 0.4.0 say about a missing key.
NO_SUCH_KEY = "there is no such key"

#: Phrases from their 503 responses that a proxy has no reason to use.
_UNAVAILABLE = re.compile(
    r"leader|membership|snapshot|the disk|disk sync|this (node|member)|take over"
    r"|server is stopping|wait (already|to be)|too much arrives|too many watch"
    r"|too many requests to answer|applied yet|another member"
)

#: The fields that every release sends with these statuses.
_FIELDS = {
    307: {"leader"},
    410: {"first"},
    412: {"value", "index"},
    421: {"leader"},
    504: {"outcome"},
}


def ttl_to_rewrite(remaining: float | None) -> float | None:
    """Return the TTL with which to rewrite a key, if ``keep_ttl`` is refused."""
    return None if remaining is None else max(remaining, _SHORTEST_TTL)


def requires_tls(code: str | None, message: str) -> bool:
    """Return whether an error asks for TLS. Nodes before 0.5.0 send only the text."""
    return "speaks TLS" in message if code is None else code == "tls_required"


def lacks_bump_index(status: int, message: str) -> bool:
    """Return whether a node before 0.6.0 has refused ``bump_index`` as unknown."""
    return status == 400 and "parameter 'bump_index'" in message


def is_from_old_node(
    status: int, headers: Mapping[str, str], content: Mapping[str, Any], body: bytes
) -> bool:
    """
    Return whether an error without a code comes from one of releases 0.1.0 to 0.4.0.

    :param content: the JSON object in the body, whose ``error`` is a string.
    :param body: the beginning of the body.
    """
    if status in _FIELDS:
        return _FIELDS[status].issubset(content)
    if status == 503:
        return len(content) == 1 and bool(_UNAVAILABLE.search(content["error"]))
    # Nodes have formatted all errors like this since 0.2.0.
    return (
        status <= 500
        and headers.get("cache-control") == "no-cache"
        and body.startswith(b'{"error": "')
        and body.endswith(b"}\n")
    )
