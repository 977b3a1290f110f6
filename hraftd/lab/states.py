"""
The states that the user can give to a process, a wire or a disk.

The values appear in the page's requests and events, and in saved recordings.
"""

from enum import StrEnum


class ProcessState(StrEnum):
    """The state of a node's process."""

    RUNNING = "up"
    PAUSED = "paused"
    STOPPED = "down"


class WireState(StrEnum):
    """The state of the simulated connection ("wire") between two nodes."""

    HEALTHY = "healthy"
    SLOW = "slow"
    CUT = "cut"


class DiskState(StrEnum):
    """The state of a node's simulated disk."""

    HEALTHY = "healthy"
    SLOW = "slow"
    HUNG = "hung"
