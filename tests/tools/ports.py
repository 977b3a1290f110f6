"""Free ports, for tests that run at the same time in several processes."""

import os
import random
import socket
import sys
from contextlib import closing

#: The workers of pytest-xdist take one share each, and all other processes the last.
_SHARES = 5


def reserved_ports(ports: range) -> range:
    """
    Return the ports that are reserved for this process.

    Otherwise two processes could choose the same free port before either has started
    its server.
    """
    worker = os.environ.get("PYTEST_XDIST_WORKER", "").removeprefix("gw")
    share = int(worker) % (_SHARES - 1) if worker.isdigit() else _SHARES - 1
    return ports[share::_SHARES]


#: Below the ephemeral ports of Linux, macOS and Windows, so that no outgoing connection
#: takes the port of a server that is being restarted.
_PORTS = reserved_ports(range(15_000, 32_000))

_taken: set[int] = set()


def free_port() -> int:
    """Return an unused port on the loopback interface."""
    while True:
        port = random.SystemRandom().choice(_PORTS)
        if port in _taken:
            continue
        with closing(socket.socket()) as probe:
            if sys.platform != "win32":
                # The listener sets this option too. On Windows it means something else.
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        _taken.add(port)
        return port
