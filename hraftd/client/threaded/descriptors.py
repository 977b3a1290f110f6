"""
Keeps a private reactor from using descriptors that have become its program's.

A program that turns into a daemon closes all descriptors, usually after a fork, and its
next files get the same numbers. Writing to those numbers, or closing them during
garbage collection, would damage these files.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from hraftd.common.file_identity import file_identity

if TYPE_CHECKING:
    from collections.abc import Callable


class _CheckedSocket(socket.socket):
    """A socket that does not close its number once that belongs to another file."""

    identity: object = None

    def close(self) -> None:
        if file_identity(self.fileno()) == self.identity:
            super().close()
        else:
            self.detach()


class Descriptors:
    """The descriptors of a reactor, and the sockets that it has connected."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._sockets: WeakSet[socket.socket] = WeakSet()
        #: The number and identity of the waker's pipe, which stands for all the rest.
        self._sentinel: tuple[int, object] | None = None
        reactor.connectTCP = partial(self._connect, reactor.connectTCP)
        reactor.adopt_socket = self._adopt
        self.open()

    @property
    def are_lost(self) -> bool:
        """Whether the program has closed the descriptors."""
        if (sentinel := self._sentinel) is None:
            return False
        number, identity = sentinel
        return file_identity(number) != identity

    def open(self) -> None:
        """Give the reactor its descriptors, unless it has them."""
        reactor = self._reactor
        # Only epoll has a descriptor.
        if getattr(getattr(reactor, "_poller", None), "closed", False):
            reactor._poller = type(reactor._poller)()
        reactor.installWaker()
        # A signal may have interrupted an earlier call halfway.
        reactor.addReader(reactor.waker)
        number = reactor.waker.fileno()
        self._sentinel = number, file_identity(number)

    def close(self) -> None:
        """Close this process's copies, with no effect on any other process."""
        reactor = self._reactor
        if reactor.waker is not None and not self.are_lost:
            watched = (*reactor.getReaders(), *reactor.getWriters())
            sockets = [getattr(each, "socket", None) for each in watched]
            owners: Any = getattr(reactor, "_poller", None), *sockets, *self._sockets
            reactor.removeReader(reactor.waker)
            reactor.waker.connectionLost(None)
            for owner in owners:
                with suppress(AttributeError, OSError):
                    owner.close()
        self.forget()

    def forget(self) -> None:
        """
        Give up the descriptors without closing them.

        An epoll object cannot be detached, so the reactor's thread has to keep it from
        being collected, by never ending.
        """
        self._reactor.waker = self._sentinel = None
        for sock in list(self._sockets):
            if sock.fileno() >= 0:
                sock.detach()

    def _connect(self, connect: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        connector = connect(*args, **kwargs)
        if sock := getattr(connector.transport, "socket", None):
            self._sockets.add(sock)
        return connector

    def _adopt(self, *, fileno: int) -> socket.socket:
        sock = _CheckedSocket(fileno=fileno)
        sock.identity = file_identity(fileno)
        self._sockets.add(sock)
        return sock
