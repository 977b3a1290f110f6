"""The names that a TLS handshake asks for, and those that it accepts."""

import ssl
import sys
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING

import pytest

from hraftd.security.allowed_names import AllowedNames
from hraftd.security.diagnosis import try_handshake
from hraftd.security.own_certificates import CertificateFiles, OwnCertificates
from tests.security.authority import Authority

if TYPE_CHECKING:
    from pathlib import Path


@pytest.fixture
def files(tmp_path: Path) -> CertificateFiles:
    authority, pem, ca = Authority("first"), tmp_path / "pem", tmp_path / "ca"
    pem.write_bytes(authority.issue(["db.test", "*.peers.test", "10.0.0.1"]))
    ca.write_bytes(authority.pem + Authority("the second authority").pem)
    return CertificateFiles(str(pem), str(pem), str(ca))


@pytest.mark.medium
@pytest.mark.parametrize(
    ("common_names", "hosts", "is_allowed"),
    [
        (("other", "somebody"), (), True),
        (("some", "Somebody", "db.test"), (), False),
        ((), ("other.test", "DB.test."), True),
        ((), ("a.peers.test",), True),
        ((), ("somebody", "peers.test", "a.b.peers.test", "10.0.0.1"), False),
        ((), (), False),
    ],
)
def test_each_side_checks_the_names_of_the_other(
    files: CertificateFiles, common_names: tuple, hosts: tuple, is_allowed: bool
) -> None:
    names = AllowedNames(common_names, hosts)
    sides = OwnCertificates(files), OwnCertificates(files._replace(allowed_names=names))
    for server, client in (sides, sides[::-1]):
        client.client_context().check_hostname = False
        refused = pytest.raises(ssl.SSLError, match="allowed names")
        with nullcontext() if is_allowed else refused:
            try_handshake(server.server_context(), client.client_context())


@pytest.mark.skipif("_ssl" in sys.builtin_module_names, reason="OpenSSL is built in")
@pytest.mark.parametrize(
    "untested",
    [
        None,
        ("hraftd.security.authority_names._TESTED_VERSIONS", ()),
        ("sys.implementation.name", "pypy"),
        ("ssl.SSLContext.__module__", "truststore"),
    ],
)
def test_request_for_a_certificate_names_the_authorities(
    files: CertificateFiles, monkeypatch: pytest.MonkeyPatch, untested: tuple | None
) -> None:
    """With a Python or a wrapper whose objects we have not checked, it names none."""
    if untested:
        monkeypatch.setattr(*untested)
    # This version does not encrypt the request.
    own = OwnCertificates(files._replace(max_version=ssl.TLSVersion.TLSv1_2))
    hello, response = ssl.MemoryBIO(), ssl.MemoryBIO()
    for side in (
        own.client_context().wrap_bio(response, hello, server_hostname="db.test"),
        own.server_context().wrap_bio(hello, response, server_side=True),
    ):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    assert (b"the second authority" in response.read()) == (not untested)
