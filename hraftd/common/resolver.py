"""Looks up the IP addresses of a host name."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IResolutionReceiver
from zope.interface import implementer

if TYPE_CHECKING:
    from twisted.internet.interfaces import (
        IAddress,
        IHostResolution,
    )


def resolve(reactor: Any, name: str, port: int) -> Deferred[list[str]]:
    """Look up the IP addresses of a host name. The list is empty if that fails."""
    found = _ResolvedAddresses()
    reactor.nameResolver.resolveHostName(found, name, port)
    return found.addresses


@implementer(IResolutionReceiver)
class _ResolvedAddresses:
    """Collects the addresses that a host name resolves to."""

    def __init__(self) -> None:
        self.addresses: Deferred[list[str]] = Deferred()
        self._hosts: list[str] = []

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:
        """Do nothing: looking up a name cannot be cancelled."""

    def addressResolved(self, address: IAddress) -> None:
        self._hosts.append(getattr(address, "host", ""))

    def resolutionComplete(self) -> None:
        self.addresses.callback(list(dict.fromkeys(self._hosts)))
