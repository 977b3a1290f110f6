"""A peer's certificate must cover the address from which it connects, as in etcd."""

import socket
import ssl
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred, succeed

from hraftd.node.etcd_startup import peer_addresses

FORWARD = {"db1.test": ["192.0.2.1"], "app.test": ["192.0.2.9"]}
# A wildcard record also answers for this name, which says nothing about a peer.
FORWARD["*.pods.test"] = ["192.0.2.2"]
REVERSE = {"192.0.2.1": "DB1.pods.test."}


@pytest.fixture(autouse=True)
def _dns(monkeypatch):
    def reverse(address):
        if address not in REVERSE:
            raise socket.herror
        return REVERSE[address], [], [address]

    monkeypatch.setattr(socket, "gethostbyaddr", reverse)
    monkeypatch.setattr(
        peer_addresses, "resolve", lambda _, name, __: succeed(FORWARD.get(name, []))
    )
    monkeypatch.setattr(
        peer_addresses, "deferToThreadPool", lambda _, __, call, it: succeed(call(it))
    )


@pytest.mark.parametrize(
    ("addresses", "names", "host", "is_admitted"),
    [
        ([], [], "192.0.2.1", True),
        (["192.0.2.1"], [], "192.0.2.1", True),
        (["192.0.2.1"], [], "::ffff:192.0.2.1", True),
        (["2001:DB8:0:0:0:0:0:1\n"], [], "2001:db8::1", True),
        (["192.0.2.9"], [], "192.0.2.1", False),
        (["192.0.2.9"], ["app.test", "db1.test"], "192.0.2.1", True),
        ([], ["app.test", "unknown.test"], "192.0.2.1", False),
        ([], ["db1.pods.test"], "192.0.2.1", True),
        ([], ["*.pods.test"], "192.0.2.1", True),
        ([], ["*.ods.test"], "192.0.2.1", False),
        ([], ["*.pods.test"], "192.0.2.2", False),
    ],
)
def test_certificate_must_cover_the_address(addresses, names, host, is_admitted):
    alternatives = [("IP Address", it) for it in addresses]
    alternatives += [("DNS", it) for it in names]
    check = peer_addresses.verify_address(
        Mock(), {"subjectAltName": alternatives}, host
    )
    verdict = Deferred.fromCoroutine(check)
    verdict.addCallbacks(lambda _: True, lambda failure: not failure.trap(ssl.SSLError))
    assert verdict.result is is_admitted
