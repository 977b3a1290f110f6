"""The errors of etcd's API. Clients recognise many of them by their sentences."""

from __future__ import annotations

#: The gRPC code of an error that HTTP reports as 400 too.
OUT_OF_RANGE = 11


class EtcdError(Exception):
    """
    A request was refused, and has changed nothing.

    :ivar status: in HTTP.
    :ivar grpc: the code in gRPC, if the status does not imply it; otherwise 0.
    """

    def __init__(self, status: int, reason: str, grpc: int = 0) -> None:
        super().__init__(f"etcdserver: {reason}")
        self.status = status
        self.grpc = grpc


def lease_not_found() -> EtcdError:
    return EtcdError(404, "requested lease not found")


def permission_denied() -> EtcdError:
    return EtcdError(403, "permission denied")
