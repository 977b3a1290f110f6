"""
A program that uses each part of the library, and checks that its own state is the same.

It runs on Linux, in a temporary directory.
"""

import asyncio
import copyreg
import gc
import inspect
import logging
import os
import re
import resource
import signal
import socket
import sys
import threading
import warnings
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from unittest.mock import create_autospec


@dataclass
class Counter:
    hraftd_remote = True

    total: int = 0

    def add(self, amount: int) -> int:
        self.total += amount
        return self.total


def descriptors():
    found = {}
    for number in os.listdir("/proc/self/fd"):
        with suppress(OSError):
            found[number] = os.readlink(f"/proc/self/fd/{number}")
    return found


def state():
    limits = [name for name in dir(resource) if name.startswith("RLIMIT_")]
    picklers, root = copyreg.dispatch_table.items(), logging.root
    return {
        "descriptors": descriptors(),
        "copyreg": {kind: it for kind, it in picklers if kind.__module__ == "builtins"},
        "signals": [signal.getsignal(number) for number in signal.valid_signals()],
        "wakeup": signal.set_wakeup_fd(-1),
        **{name: resource.getrlimit(getattr(resource, name)) for name in limits},
        "logging": (root.level, root.handlers[:], logging.getLoggerClass()),
        "hooks": (sys.excepthook, threading.excepthook, warnings.showwarning),
        "streams": (sys.stdin, sys.stdout, sys.stderr),
        "interpreter": (sys.getrecursionlimit(), sys.getswitchinterval(), sys.path[:]),
        "gc": (gc.isenabled(), gc.get_threshold(), gc.get_freeze_count()),
        "environment": (dict(os.environ), os.getcwd(), os.umask(0o22)),
        "socket timeout": socket.getdefaulttimeout(),
        "global reactor": "twisted.internet.reactor" in sys.modules,
        "method": (Counter.add, inspect.isfunction(vars(Counter)["add"])),
        "mock": create_autospec(Counter)().add(1) is not None,
    }


@contextmanager
def unchanged(*exceptions, new_descriptors=0):
    before = state()
    yield
    after = state()
    old, new = before.pop("descriptors").items(), after["descriptors"].items()
    assert old <= new
    assert len(new) <= len(old) + new_descriptors, new - old
    for name in before.keys() - exceptions:
        assert after[name] == before[name], (name, before[name], after[name])


def holds_in_child(condition):
    if child := os.fork():
        return os.waitpid(child, 0)[1] == 0
    os._exit(not condition())


def main():
    os.umask(0o22)
    own = descriptors()
    with unchanged():
        from hraftd import AsyncClient, Client
        from hraftd.replicated import Member, Remote, command
        from hraftd.testing.store import TemporaryStore

        command(Counter.add)
        Client()

    with unchanged(), TemporaryStore() as store:
        assert holds_in_child(lambda: store.__exit__() is None)
        socket.create_connection(tuple(store.endpoint.split(":"))).close()

    def only_own_and_data():
        inherited = descriptors().items() - own.items()
        return all(re.search("sqlite3|eventfd|/dev/null", it) for _, it in inherited)

    async def read():
        async with AsyncClient(member.address) as client:
            await client.get("a")

    # The clients and the members each keep a reactor: an epoll object and a pipe, and
    # an eventfd for the members. Twisted reserves one more for its listening ports.
    ports = {"haddr": "127.0.0.1:0", "raddr": "127.0.0.1:0"}
    with (
        unchanged("RLIMIT_NOFILE", "RLIMIT_OFILE", new_descriptors=8),
        Member(Counter, id="a", data="data", timeout=60, **ports) as member,
    ):
        modules = set(sys.modules)
        member.call(Counter.add, 1)
        member.sleep(0.2)  # A node prepares its site after 0.1 s.
        assert set(sys.modules) == modules, set(sys.modules) - modules
        with (
            Client(member.address) as client,
            client.mirror("a", cache="cache"),
            client.lock("lock", 60),
        ):
            assert holds_in_child(only_own_and_data)
        asyncio.run(read())
        with Remote(Counter, member.address) as remote:
            remote.call(Counter.add, 1)


if __name__ == "__main__":
    main()
