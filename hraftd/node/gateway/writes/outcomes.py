"""Converts command results into outcomes or errors for the client."""

from __future__ import annotations

import msgspec

from hraftd.common.encoding.entries import CodecError
from hraftd.node.kv.results import (
    IdempotencyKeyReused,
    RecordedResult,
    TooLarge,
    result_of,
)
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, unknown


class Written(msgspec.Struct, frozen=True):
    """Like :class:`~hraftd.interfaces.Applied`, but with the index that clients see."""

    index: int
    result: object


def outcome_of(index: int, plain: object) -> Written:
    """
    Convert a write's raw result into a :mod:`hraftd.node.kv.results` outcome.

    :param index: the index of the write's log entry as clients see it, including any
        offset that was added when a backup was restored.
    :param plain: the raw result that the store returned.
    :raises Refusal: if the write was not carried out.
    """
    try:
        result = result_of(plain)
    except CodecError:
        raise undecodable_result() from None
    if isinstance(result, RecordedResult):
        # For a retry, report the index of the original entry.
        index = result.index
        result = result.result
    if isinstance(result, IdempotencyKeyReused):
        # A 409 would mean that the first request is not done yet
        # (draft-ietf-httpapi-idempotency-key-header, 2.7).
        raise Refusal(
            ErrorCode.IDEMPOTENCY_KEY_REUSED,
            "the idempotency key was already used for a different request, applied "
            f"at index {result.index}",
        )
    if isinstance(result, TooLarge):
        raise Refusal(
            ErrorCode.RESULT_TOO_LARGE,
            f"the values read by the transaction exceed {result.limit} bytes",
        )
    return Written(index, result)


def undecodable_result() -> Refusal:
    """Return the refusal for a write whose result this node cannot decode."""
    return unknown(
        "cannot decode the leader's response (the leader may be running a different "
        "version); the request may have been carried out"
    )
