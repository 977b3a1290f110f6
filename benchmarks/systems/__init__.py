"""
The systems under test, with one module for each.

A system reports missing dependencies, starts its own clusters and defines its requests.
The code that all clusters share is in :mod:`benchmarks.systems.cluster`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from benchmarks.systems.etcd import Etcd
from benchmarks.systems.hraftd import Hraftd
from benchmarks.systems.pysyncobj import PySyncObj

if TYPE_CHECKING:
    from benchmarks.systems.cluster import System

__all__ = ["SYSTEMS"]

#: The systems, in the order in which they take turns.
SYSTEMS: dict[str, System] = {
    system.name: system for system in (Hraftd(), Etcd(), PySyncObj())
}
