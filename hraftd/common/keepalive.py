"""TCP options that help to detect a peer that has vanished or stopped reading."""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Any

from twisted.internet.interfaces import ISystemHandle


def enable_keepalive(
    transport: object, *, idle: int, interval: int, count: int, timeout: int = 0
) -> None:
    """
    Set those keepalive options that the system and the transport support.

    :param idle: seconds of silence before the first probe.
    :param interval: seconds between probes.
    :param count: how many unanswered probes end the connection.
    :param timeout: seconds for which sent data may remain unacknowledged; 0 for the
        system's default.
    """
    if not ISystemHandle.providedBy(transport):
        return
    tcp: Any = transport.getHandle()
    for level, name, value in (
        (socket.SOL_SOCKET, "SO_KEEPALIVE", 1),
        (socket.IPPROTO_TCP, "TCP_KEEPIDLE", idle),
        # The name of TCP_KEEPIDLE on macOS.
        (socket.IPPROTO_TCP, "TCP_KEEPALIVE", idle),
        (socket.IPPROTO_TCP, "TCP_KEEPINTVL", interval),
        (socket.IPPROTO_TCP, "TCP_KEEPCNT", count),
        (socket.IPPROTO_TCP, "TCP_USER_TIMEOUT", timeout * 1000),
    ):
        if value and (option := getattr(socket, name, None)) is not None:
            # A UNIX socket refuses them. So do macOS and the BSDs after a reset, which
            # the reactor reports as usual.
            with suppress(OSError):
                tcp.setsockopt(level, option, value)


def enable_client_keepalive(transport: object) -> None:
    """
    Drop a waiting client once it has been unreachable for ten minutes.

    A client that comes back later may never learn that it was dropped, so this is more
    patient than etcd, which waits for up to five minutes.
    """
    enable_keepalive(transport, idle=15, interval=15, count=39)


def limit_kernel_queue(transport: object, size: int) -> None:
    """
    Let the kernel accept only about ``size`` bytes that it cannot send yet.

    By default it takes megabytes for a peer that does not read, and reports progress
    only after a third of them has gone. Not every system has this option.
    """
    option = getattr(socket, "TCP_NOTSENT_LOWAT", None)
    if option is not None and ISystemHandle.providedBy(transport):
        tcp: Any = transport.getHandle()
        with suppress(OSError):
            tcp.setsockopt(socket.IPPROTO_TCP, option, size)
