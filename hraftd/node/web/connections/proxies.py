"""
Finds the address of a client behind proxies.

Each proxy appends the address of its own client to ``X-Forwarded-For``. Anything
earlier in the header may have been forged by that client. So the header is read from
the end, and only for as long as the addresses belong to trusted proxies.
"""

from __future__ import annotations

import re
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hraftd.node.web.any_request import AnyRequest

Network = IPv4Network | IPv6Network

#: ``192.0.2.7:50123``, or an IPv6 address in brackets with an optional port.
_WITH_PORT = re.compile(r"([^:]+):[0-9]+|\[(.+)\](?::[0-9]+)?")


def parse_proxy(text: str) -> Network:
    """
    Parse the address of a proxy, or a network that contains only proxies.

    :raises ValueError: if the text is neither.
    """
    try:
        return ip_network(text.strip())
    except ValueError as error:
        raise ValueError(
            f"{error}; expected an address such as 10.0.0.5 or 10.0.0.0/24"
        ) from None


def address_of(request: AnyRequest) -> str:
    """Return the client's IP address, as a request's ``address`` gives it."""
    peer: str = request.channel.address
    proxies = request.channel.site.trusted_proxies
    sent = request.requestHeaders.getRawHeaders(b"X-Forwarded-For")
    if sent is None or not proxies:
        return peer
    # A client may send any bytes, and its request must still be audited.
    return client_address(peer, b",".join(sent).decode("latin-1"), proxies)


def client_address(peer: str, forwarded: str, proxies: Sequence[Network]) -> str:
    """
    Return the client's IP address, looking past any trusted proxies.

    :param peer: the IP address of the other end of the connection.
    :param forwarded: the ``X-Forwarded-For`` header; empty if it is absent.
    """
    found = peer
    for sent in reversed(forwarded.split(",")):
        try:
            address = ip_address(found)
            # An IPv6 socket may report IPv4 clients as mapped addresses.
            address = getattr(address, "ipv4_mapped", None) or address
            if not any(address in network for network in proxies):
                break
            found = _without_port(sent.strip())
        except ValueError:
            break
    return found


def _without_port(text: str) -> str:
    """
    Return the IP address in one ``X-Forwarded-For`` entry, without any port.

    Some proxies append a port to the address.

    :raises ValueError: if the entry is not an IP address.
    """
    match = _WITH_PORT.fullmatch(text)
    address = ip_address(text if match is None else match[1] or match[2])
    return str(getattr(address, "ipv4_mapped", None) or address)
