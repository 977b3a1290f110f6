"""
Checks that a peer's certificate is valid for the address from which it connects.

Without this, a client with a certificate from the peers' authority could pose as a
member. The rule is etcd's. A certificate without alternative names passes. Otherwise it
needs the address itself, or a name that the DNS links to the address in either
direction.
"""

from __future__ import annotations

import socket
import ssl
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import TYPE_CHECKING, Any

from twisted.internet.threads import deferToThreadPool

from hraftd.common.resolver import resolve

if TYPE_CHECKING:
    from collections.abc import Mapping


async def verify_address(
    reactor: Any, certificate: Mapping[str, Any], host: str
) -> None:
    """Raise :exc:`ssl.SSLError` unless a certificate may be used from an IP address."""
    alternatives = certificate.get("subjectAltName", ())
    addresses = [_parse(it) for kind, it in alternatives if kind == "IP Address"]
    names = [it.lower() for kind, it in alternatives if kind == "DNS"]
    source = _parse(host)
    if source in addresses or not (addresses or names):
        return
    for name in names:
        if "*" not in name and source in map(_parse, await resolve(reactor, name, 0)):
            return
    if names:
        pool = reactor.getThreadPool()
        for found in await deferToThreadPool(reactor, pool, _names_of, str(source)):
            if any(_covers(name, found) for name in names):
                return
    raise ssl.SSLError(
        0,
        "the certificate is not valid for the address that it comes from; if this is a "
        f"member, add {source} to its certificate, or start this node with "
        "--peer-skip-client-san-verification",
    )


def _parse(text: str) -> IPv4Address | IPv6Address:
    """Parse an address, which a port that serves both families may report as IPv6."""
    address = ip_address(text.strip().partition("%")[0])
    return getattr(address, "ipv4_mapped", None) or address


def _names_of(address: str) -> list[str]:
    """Look up the names of an IP address. This blocks."""
    with suppress(OSError, UnicodeError):
        name, aliases, _ = socket.gethostbyaddr(address)
        return [it.lower().removesuffix(".") for it in (name, *aliases)]
    return []


def _covers(name: str, found: str) -> bool:
    return found.endswith(name[1:]) if name.startswith("*.") else found == name
