"""The statuses with which gRPC calls end."""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple


class Code(IntEnum):
    """The status codes that this package itself chooses."""

    OK = 0
    CANCELLED = 1
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    RESOURCE_EXHAUSTED = 8
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    UNAUTHENTICATED = 16


class Status(NamedTuple):
    """The outcome of a call."""

    code: int
    message: str = ""


OK = Status(Code.OK)
DEADLINE_EXCEEDED = Status(Code.DEADLINE_EXCEEDED, "context deadline exceeded")

# Go's client recognises these errors by their exact code and text.
NO_LEADER = Status(Code.UNAVAILABLE, "etcdserver: no leader")
TIMED_OUT = Status(Code.UNAVAILABLE, "etcdserver: request timed out")
TOO_MANY_REQUESTS = Status(Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
INVALID_TOKEN = Status(Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
NO_USER = Status(Code.INVALID_ARGUMENT, "etcdserver: user name is empty")
