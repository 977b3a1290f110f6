"""Finding the client address of a request that came through proxies."""

from types import SimpleNamespace

import pytest
from twisted.logger import capturedLogs, formatEvent
from twisted.web.http_headers import Headers

from hraftd.node.web.connections.proxies import client_address, parse_proxy
from hraftd.node.web.connections.request import Request
from tests.web.secure import SecureNodes

PROXIES = [parse_proxy(text) for text in ("10.0.0.5", " 10.1.0.0/16", "fd00::1")]


@pytest.mark.parametrize(
    ("peer", "forwarded", "found"),
    [
        ("10.0.0.5", "192.0.2.1", "192.0.2.1"),
        ("10.0.0.5", "", "10.0.0.5"),
        # Addresses supplied by the client itself come first.
        ("10.0.0.5", "198.51.100.9, 192.0.2.1", "192.0.2.1"),
        ("10.0.0.5", "198.51.100.9,192.0.2.1 , 10.1.2.3", "192.0.2.1"),
        ("fd00::1", "2001:DB8::1", "2001:db8::1"),
        ("::ffff:10.0.0.5", "192.0.2.1", "192.0.2.1"),
        ("10.0.0.5", "10.1.2.3", "10.1.2.3"),
        # Azure adds the port.
        ("10.0.0.5", "192.0.2.7:50123", "192.0.2.7"),
        ("10.0.0.5", "192.0.2.7:50123, 10.1.2.3:443", "192.0.2.7"),
        ("10.0.0.5", "[2001:db8::1]:50123", "2001:db8::1"),
        ("10.0.0.5", "[::ffff:192.0.2.1]:5", "192.0.2.1"),
        ("10.0.0.5", "[2001:db8::1]", "2001:db8::1"),
        ("10.0.0.5", "2001:db8::1:443", "2001:db8::1:443"),
        ("10.0.0.5", "192.0.2.7:http", "10.0.0.5"),
        # No other peer is trusted.
        ("10.0.0.6", "192.0.2.1", "10.0.0.6"),
        ("", "192.0.2.1", ""),
        ("10.0.0.5", "192.0.2.1, unknown", "10.0.0.5"),
        ("10.0.0.5", "192.0.2.1, \x1b[2J, 10.1.2.3", "10.1.2.3"),
    ],
)
def test_client_address_is_the_last_hop_that_is_not_a_trusted_proxy(
    peer: str, forwarded: str, found: str
) -> None:
    assert client_address(peer, forwarded, PROXIES) == found


def test_forwarded_header_is_ignored_without_trusted_proxies() -> None:
    assert client_address("10.0.0.5", "192.0.2.1", []) == "10.0.0.5"


@pytest.mark.parametrize("text", ["nginx", "10.0.0.5:80", "10.0.0.5/8", ""])
def test_invalid_proxy_address_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="expected an address such as"):
        parse_proxy(text)


def test_log_shows_the_client_address_behind_a_trusted_proxy() -> None:
    """The address is found even if each proxy adds a separate header."""
    for trusted, address in (([], "192.168.1.1"), (["192.168.1.1"], "192.0.2.1")):
        nodes = SecureNodes(trusted_proxies=map(parse_proxy, trusted))
        headers = ("X-Forwarded-For: 198.51.100.9", "X-Forwarded-For: 192.0.2.1")
        with capturedLogs() as events:
            nodes.ask("GET /status", None, "", *headers)
        said = {formatEvent(event) for event in events}
        assert said == {
            f"refused 'GET /status' from {address}: no credentials provided"
        }


def test_forwarded_header_that_is_not_utf8_is_tolerated() -> None:
    """An error here would keep the request out of the audit log."""
    site = SimpleNamespace(trusted_proxies=PROXIES)
    request = SimpleNamespace(
        requestHeaders=Headers({b"X-Forwarded-For": [b"\xe9, 192.0.2.1"]}),
        channel=SimpleNamespace(address="10.0.0.5", site=site),
    )
    assert Request.address.fget(request) == "192.0.2.1"
