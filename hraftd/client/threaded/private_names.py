"""Tells a program what it loses if Twisted has renamed one of its private names."""

from __future__ import annotations

import warnings

from hraftd.client.failover.reactor_check import calling_line


def warn_of_missing(name: str, consequence: str) -> None:
    """Issue a warning, because the client's log is silent unless it is configured."""
    warnings.warn_explicit(
        f"this version of Twisted lacks {name}, so {consequence}; upgrade hraftd, or "
        "install an earlier Twisted",
        RuntimeWarning,
        *calling_line(),
    )
