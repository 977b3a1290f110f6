"""Start and control the relay of :mod:`benchmarks.relay_server`."""

from __future__ import annotations

import json
import socket
import sys
import time
from contextlib import contextmanager
from statistics import median
from typing import TYPE_CHECKING

from attrs import asdict, frozen

from benchmarks.asking import until
from benchmarks.processes import Child, free_port
from benchmarks.systems.cluster import Route

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.measurements import Trial
    from benchmarks.relay_server import Link

__all__ = ["Relay", "running_relay"]

_PINGS = 15


@frozen
class Relay:
    """A running relay, which adds no delay until :meth:`set_link` is called."""

    control: Route
    #: One for each node.
    routes: Sequence[Route]

    def set_link(self, link: Link) -> float:
        """Apply a link to all connections; return its measured RTT in seconds."""
        line = json.dumps(asdict(link)).encode() + b"\n"
        round_trips = []
        address = ("127.0.0.1", self.control.advertised)
        with (
            socket.create_connection(address, timeout=10) as connection,
            connection.makefile("rb") as echoes,
        ):
            for _ in range(_PINGS):
                start = time.monotonic()
                connection.sendall(line)
                if echoes.readline() != line:
                    raise ConnectionError("the relay closed the control connection")
                round_trips.append(time.monotonic() - start)
        return median(round_trips)


@contextmanager
def running_relay(trial: Trial) -> Iterator[Relay]:
    """Run a relay for three nodes on free ports."""
    control, *routes = (Route(free_port(), free_port()) for _ in range(4))
    arguments = [f"{route.advertised}:{route.listen}" for route in (control, *routes)]
    with trial.own_folder() as folder:
        command = [sys.executable, "-m", "benchmarks.relay_server", *arguments]
        child = Child(folder, line=command)
        child.start()
        try:
            until(lambda: "ready\n" in child.log, "the relay to listen", 10)
            yield Relay(control, routes)
        finally:
            child.kill()
