"""
Finds the address of a client behind proxies.

Each proxy adds the address that it was asked from to ``X-Forwarded-For``, at the end.
What stands before it may be anything that a client has sent. So the header is read from
its end, as far as the proxies are known.
"""

from __future__ import annotations

import re
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

Network = IPv4Network | IPv6Network

#: ``192.0.2.7:50123``, or an IPv6 address in brackets, with a port or without.
_WITH_PORT = re.compile(r"([^:]+):[0-9]+|\[(.+)\](?::[0-9]+)?")


def parse_proxy(text: str) -> Network:
    """
    Return the address of a proxy, or a network with only proxies in it.

    :raises ValueError: if it is neither; the text says why.
    """
    try:
        return ip_network(text.strip())
    except ValueError as error:
        raise ValueError(
            f"{error}; write for example 10.0.0.5 or 10.0.0.0/24"
        ) from None


def client_address(peer: str, forwarded: str, proxies: Sequence[Network]) -> str:
    """
    Return the last address of a request that is not a proxy's.

    :param peer: the address that the connection comes from.
    :param forwarded: ``X-Forwarded-For``; empty without it.
    """
    found = peer
    for sent in reversed(forwarded.split(",")):
        try:
            address = ip_address(found)
            # A socket for IPv6 may show the others like this.
            address = getattr(address, "ipv4_mapped", None) or address
            if not any(address in network for network in proxies):
                break
            found = _without_port(sent.strip())
        except ValueError:
            break
    return found


def _without_port(text: str) -> str:
    """
    Return the address in an element of the header. Some proxies add a port to it.

    :raises ValueError: if there is no address.
    """
    match = _WITH_PORT.fullmatch(text)
    address = ip_address(text if match is None else match[1] or match[2])
    return str(getattr(address, "ipv4_mapped", None) or address)
