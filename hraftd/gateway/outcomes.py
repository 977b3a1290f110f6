"""What the result of a command means for the client that sent it."""

from __future__ import annotations

from hraftd.encoding.entries import CodecError
from hraftd.interfaces import Applied
from hraftd.kv.results import RecordedResult, TokenReused, TooLarge, result_of
from hraftd.server.refusals import Refusal, unknown


def outcome_of(index: int, plain: object) -> Applied:
    """
    Return the outcome of a write, with a result of :mod:`hraftd.kv.results`.

    :param index: of its entry, as clients see it.
    :param plain: what the store has returned for it.
    :raises Refusal: if the write was not carried out.
    """
    try:
        result = result_of(plain)
    except CodecError:
        raise not_understood() from None
    if isinstance(result, RecordedResult):
        # Of a retry: the index of the first entry, not of this one.
        index, result = result.index, result.result
    if isinstance(result, TokenReused):
        # A 409 would mean that the first request is not done yet
        # (draft-ietf-httpapi-idempotency-key-header, 2.7).
        raise Refusal(
            422,
            "the idempotency key belongs to another request, done at index "
            f"{result.index}",
        )
    if isinstance(result, TooLarge):
        raise Refusal(
            413,
            f"the values that the transaction gets hold more than {result.limit} bytes",
        )
    return Applied(index, result)


def not_understood() -> Refusal:
    """Return the refusal of a write whose result makes no sense to this node."""
    return unknown(
        "this node does not understand the leader's answer; does it run another "
        "version? The request may have been carried out"
    )
