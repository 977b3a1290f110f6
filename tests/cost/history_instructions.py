r"""
Counts the instructions of a ``PUT`` outside and inside a kept prefix, with Valgrind.

Timings on a shared machine vary by more than the differences in question. The node runs
in this process, without sockets or a disk. Run this file in any checkout, since one
without the lasting history gives the figures to compare with::

    PYTHONPATH=. valgrind -q --tool=cachegrind --cache-sim=no \
        --cachegrind-out-file=/tmp/counts.%p python path/to/history_instructions.py
"""

import gc
import os
from pathlib import Path

from twisted.internet.task import Clock

from tests.web import OneNode, connect

PUT = b"PUT %b HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%b"

#: The number of clients, and how many writes each makes.
LOADS = (64, 10), (1, 100)


def write(node, clients, prefix, rounds):
    for _ in range(rounds):
        for number, (channel, transport) in enumerate(clients):
            transport.clear()
            channel.dataReceived(
                PUT % (b"/key/%b%d" % (prefix, number), 100, b"x" * 100)
            )
        while not all(transport.value() for _, transport in clients):
            node.clock.advance(0.001)


def fork(*work):
    """Start a child, whose count includes all that this process has done so far."""
    if not (child := os.fork()):
        write(*work)
        os._exit(0)
    return child


def count(child):
    os.waitpid(child, 0)
    counts = Path(f"/tmp/counts.{child}")
    total = int(counts.read_text().split()[-1])
    counts.unlink()
    return total


def main():
    node = OneNode(Clock())
    clients = [connect(node.site) for _ in range(64)]
    channel, transport = connect(node.site)
    channel.dataReceived(PUT % (b"/kept-prefixes?prefix=kept/", 0, b""))
    node.clock.pump([0.01] * 10)
    print("keeping:", transport.value().split()[1].decode())
    gc.disable()
    for prefix in (b"else/", b"kept/"):
        for size, rounds in LOADS:
            work = node, clients[:size], prefix
            write(*work, 17)
            idle, busy = fork(*work, 0), fork(*work, rounds)
            each = (count(busy) - count(idle)) / (size * rounds)
            print(f"{prefix.decode()}, {size} clients: {each:,.0f}", flush=True)


if __name__ == "__main__":
    main()
