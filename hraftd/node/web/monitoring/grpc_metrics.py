"""Counts gRPC calls and their bytes, for :mod:`.etcd_metrics` to export."""

from __future__ import annotations

from attrs import define, field

#: The names of gRPC's status codes, in the order of their numbers.
CODES = (
    *("OK", "Canceled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound"),
    *("AlreadyExists", "PermissionDenied", "ResourceExhausted", "FailedPrecondition"),
    *("Aborted", "OutOfRange", "Unimplemented", "Internal", "Unavailable", "DataLoss"),
    "Unauthenticated",
)


@define(eq=False)
class MethodStats:
    """The calls of one method."""

    #: ``unary``, ``server_stream`` or ``bidi_stream``.
    kind: str
    #: The calls that have a stream now. One that takes a shortcut counts once it ends.
    open: int = 0
    #: The calls that have ended, by status code.
    handled: list[int] = field(factory=lambda: [0] * len(CODES))


@define(eq=False)
class GrpcMetrics:
    """A site's gRPC traffic."""

    #: By path. Only etcd's API adds methods, so clients cannot add series.
    methods: dict[bytes, MethodStats] = field(factory=dict)
    #: These include HTTP/2's framing, but not that of TLS.
    sent_bytes: int = 0
    received_bytes: int = 0
