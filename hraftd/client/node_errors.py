"""
Tells a node's error responses from those of a proxy.

A node's status says something about the data: after its 503, for example, a write has
had no effect. A proxy may send the same status after it has passed the write on, and
its body may also be a JSON object with an ``error`` field.

Every release sends ``Server: hraftd``, but nginx and some other proxies replace that
header. Then the error's ``code`` identifies a node. Releases 0.1.0 to 0.4.0 send no
code, so they are recognized by what else they send with each status.

If in doubt, an error counts as a proxy's. That is the safe mistake: a 4xx still raises
``Refused``, and a write that got a 5xx has an unknown outcome.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Mapping

#: The values of :class:`hraftd.server.error_codes.ErrorCode`. Gateways have codes too.
CODES = frozenset(
    (
        *("invalid_request", "tls_required", "not_authenticated", "not_allowed"),
        *("origin_not_allowed", "key_not_found", "member_not_found", "path_not_found"),
        *("method_not_allowed", "membership_conflict", "restore_conflict", "compacted"),
        *("unknown_index", "precondition_failed", "too_large", "result_too_large"),
        *("unsupported_media_type", "not_leader", "idempotency_key_reused", "stale"),
        *("login_throttled", "internal_error", "no_leader", "not_member", "stopping"),
        *("overloaded", "disk_full", "disk_stalled", "member_unavailable", "not_ready"),
        *("member_outdated", "leadership_lost", "outcome_unknown"),
        *("method_not_found", "application_error"),
    )
)

#: What releases 0.1.0 to 0.4.0 say about a missing key.
_NO_SUCH_KEY = "there is no such key"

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


def is_from_node(
    status: int, headers: Mapping[str, str], content: Mapping[str, Any], body: bytes
) -> bool:
    """
    Return whether a response is an error that a node has generated.

    :param content: the JSON object in the body.
    :param body: the beginning of the body.
    """
    error, code = content.get("error"), content.get("code")
    if not isinstance(error, str):
        return False
    # Some proxies add their own name.
    if "hraftd" in headers.get("server", "").split(", "):
        return True
    if isinstance(code, str) and code in CODES:
        return True
    if status in _FIELDS:
        return _FIELDS[status].issubset(content)
    if status == 503:
        return len(content) == 1 and _UNAVAILABLE.search(error) is not None
    if status == 404 and is_missing_key(content):
        return True
    # Nodes have formatted all errors like this since 0.2.0.
    return (
        status <= 500
        and headers.get("cache-control") == "no-cache"
        and body.startswith(b'{"error": "')
        and body.endswith(b"}\n")
    )


def is_missing_key(content: Mapping[str, Any]) -> bool:
    """Return whether a 404 is about a key, rather than a path or a proxy's route."""
    if "code" in content:
        return bool(content["code"] == "key_not_found")
    return content.get("error") == _NO_SUCH_KEY
