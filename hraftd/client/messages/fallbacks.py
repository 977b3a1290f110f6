"""What the client needs only while a leader of 1.4.0 has not reached every member."""

from __future__ import annotations

#: The status with which ``keep_ttl`` is then refused.
CANNOT_KEEP_TTL = 409
_SHORTEST_TTL = 0.001


def ttl_to_rewrite(remaining: float | None) -> float | None:
    """Return the TTL with which to rewrite a key, if ``keep_ttl`` is refused."""
    return None if remaining is None else max(remaining, _SHORTEST_TTL)
