"""Keeps retries safe while members disagree on how to store idempotency keys."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.kv.idempotency import scoped_idempotency_key

if TYPE_CHECKING:
    from hraftd.gateway.client_requests import Gateway
    from hraftd.kv.commands import DeletePrefix, Write


def stored_idempotency_key(
    gateway: Gateway, user: str, key: str, write: Write | DeletePrefix
) -> str:
    """
    Return the idempotency key for a user's write, as stored in the log.

    An idempotency key is normally scoped to the user, but servers older than wire
    version 3 store it unscoped. A retry must use the same form as the first attempt,
    which may have gone through such a server. So if the store already has the
    idempotency key in only one of the two forms, that form is returned.
    """
    scoped = scoped_idempotency_key(user, key)
    preferred, other = (
        (scoped, key) if gateway.all_peers_support_user_tokens() else (key, scoped)
    )
    store = gateway.store
    if not store.knows_idempotency_key(preferred) and store.knows_idempotency_key(
        other, write
    ):
        return other
    return preferred
