"""The errors of etcd's API. Clients recognise many of them by their messages."""

from __future__ import annotations

#: The gRPC code for out-of-range errors, which share HTTP status 400 with other errors.
OUT_OF_RANGE = 11


class EtcdError(Exception):
    """
    A request was refused, and has changed nothing.

    :ivar status: the HTTP status.
    :ivar grpc: the gRPC code if the status does not imply it; otherwise 0.
    """

    def __init__(self, status: int, reason: str, grpc: int = 0) -> None:
        super().__init__(f"etcdserver: {reason}")
        self.status = status
        self.grpc = grpc


class RevisionCompacted(EtcdError):
    """The requested revision has been discarded."""


def future_revision() -> EtcdError:
    return EtcdError(400, "mvcc: required revision is a future revision", OUT_OF_RANGE)


def revision_compacted() -> EtcdError:
    return RevisionCompacted(
        400, "mvcc: required revision has been compacted", OUT_OF_RANGE
    )


def lease_not_found() -> EtcdError:
    return EtcdError(404, "requested lease not found")


def permission_denied() -> EtcdError:
    return EtcdError(403, "permission denied")
