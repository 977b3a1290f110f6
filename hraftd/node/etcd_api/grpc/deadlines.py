"""Reads ``grpc-timeout``, the time for which a client will wait for its call."""

from __future__ import annotations

import re
from math import inf

TIMEOUT = b"grpc-timeout"

#: Matches timeouts of less than a millisecond, which may be over on arrival.
IMMINENT = re.compile(rb"0|\d{1,6}n|\d{1,3}u")

_FORMAT = re.compile(rb"(\d{1,8})([HMSmun])")
_SECONDS = {b"H": 3600, b"M": 60, b"S": 1, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}


def timeout_of(headers: dict[bytes, bytes]) -> float:
    """Return a call's timeout in seconds; infinity if it is absent or malformed."""
    match = _FORMAT.fullmatch(headers.get(TIMEOUT, b""))
    return int(match[1]) * _SECONDS[match[2]] if match else inf
