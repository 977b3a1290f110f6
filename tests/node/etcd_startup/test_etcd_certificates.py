"""A node with etcd's flags limits its TLS, and names the defects of its files."""

import ssl
from codecs import BOM_UTF8
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.logger import capturedLogs, formatEvent

from hraftd.node.etcd_startup.etcd_ports import EtcdPorts
from hraftd.security.diagnosis import try_handshake
from hraftd.security.own_certificates import OwnCertificates
from tests.cli.etcd_options import ECDSA_SUITE, RSA_SUITE, TLS, settings_for
from tests.node.etcd_startup.certificates import CA, PEERS, warnings_at_start, write
from tests.security.authority import SERVER, Authority, pem_of

pytestmark = pytest.mark.medium

CLIENTS = f"{TLS} --trusted-ca-file ca"
ENCIPHERMENT = x509.KeyUsage(*(bit in (2, 3) for bit in range(9)))


@pytest.fixture(autouse=True)
def _empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def issue(name: str, *extensions: x509.ExtensionType) -> bytes:
    key = ec.generate_private_key(ec.SECP256R1())
    draft = CA._begun(x509.Name.from_rfc4514_string(f"CN={name}"), key, 1)
    for extension in extensions:
        draft = draft.add_extension(extension, critical=False)
    return CA._sign(draft) + pem_of(key)


@pytest.mark.parametrize(
    ("pem", "trusted", "remedy"),
    [
        (issue("a", ENCIPHERMENT), CA.pem, "digitalSignature"),
        (CA.issue(uses=SERVER), CA.pem, "clientAuth"),
        (issue("ca"), CA.pem, "a subject of its own"),
        (issue("a"), Authority("ca").pem, "authority key id"),
        (issue("a"), Authority("other").pem, "add it to the trusted CA file"),
        (CA.issue(days=-1), CA.pem, "renew"),
    ],
    ids=["usage", "extended usage", "subject", "renewed", "untrusted", "expired"],
)
def test_defect_of_a_peer_is_named(pem: bytes, trusted: bytes, remedy: str) -> None:
    write(pem, trusted)
    warning = warnings_at_start(PEERS)
    assert "--peer-cert-file" in warning
    assert remedy in warning


def test_certificate_for_clients_is_tried_only_as_that_of_a_server() -> None:
    write(CA.issue(uses=SERVER))
    assert warnings_at_start(CLIENTS) == warnings_at_start(TLS) == ""
    write(issue("ca"))
    assert "clients may reject --cert-file" in warnings_at_start(CLIENTS)


def test_suites_for_another_type_of_key_are_named() -> None:
    write(CA.issue())
    line = f"{TLS} --tls-max-version=TLS1.2 --cipher-suites="
    assert "type of key" in warnings_at_start(line + RSA_SUITE)
    assert warnings_at_start(line + ECDSA_SUITE) == ""


def test_changed_files_are_tried_again() -> None:
    write(CA.issue())
    ports = EtcdPorts(settings_for(PEERS).etcd, Clock())
    write(issue("ca"))
    with capturedLogs() as events:
        contexts = [ports.link_context(), ports.link_context()]
    [event] = events
    assert "a subject of its own" in formatEvent(event)
    assert all(context and context.check_hostname for context in contexts)


def test_defect_of_a_client_is_named_when_it_connects() -> None:
    write(CA.issue())
    ports = EtcdPorts(settings_for(CLIENTS).etcd, Clock())
    site: Any = Factory.forProtocol(Protocol)
    site.load_shedder = None
    [listener] = ports.client_listeners(site)
    server, transport = listener._factory.buildProtocol(None), StringTransport()
    server.makeConnection(transport)
    Path("app").write_bytes(issue("app", ENCIPHERMENT))
    context = unverified_client()
    context.load_cert_chain("app")
    received, to_send = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(received, to_send)
    with pytest.raises(ssl.SSLWantReadError):
        client.do_handshake()
    server.dataReceived(to_send.read())
    received.write(transport.value())
    client.do_handshake()
    with capturedLogs() as events:
        server.dataReceived(to_send.read())
    assert "digitalSignature" in formatEvent(events[0])


@pytest.mark.parametrize("encoding", ["ascii", "utf-8-sig", "utf-16"])
def test_files_that_windows_has_saved_work(encoding: str) -> None:
    write(CA.issue())
    for path in map(Path, ("c", "k", "ca")):
        path.write_bytes(path.read_text().replace("\n", "\r\n").encode(encoding))
    assert warnings_at_start(f"{PEERS} {CLIENTS}") == ""


def test_concatenated_files_may_each_have_a_byte_order_mark() -> None:
    middle = Authority("middle", by=CA)
    write(middle.issue(), BOM_UTF8 + Authority("other").pem + BOM_UTF8 + CA.pem)
    Path("c").write_bytes(BOM_UTF8 + Path("c").read_bytes() + BOM_UTF8 + middle.pem)
    assert warnings_at_start(PEERS) == ""


def unverified_client() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


@pytest.mark.parametrize(
    ("flag", "accepted"),
    [
        ("", {"CHACHA20", "AES", "1.3"}),
        ("--tls-min-version=TLS1.3", {"1.3"}),
        ("--tls-max-version=TLS1.2", {"CHACHA20", "AES"}),
        (f"--cipher-suites={ECDSA_SUITE}", {"CHACHA20", "1.3"}),
    ],
)
def test_limits_hold_in_both_roles_after_a_reload(
    flag: str, accepted: set[str]
) -> None:
    write(CA.issue())
    own = OwnCertificates(settings_for(f"{PEERS} {flag}").etcd.peer_files)
    write(CA.issue(["renewed"]))
    own.client_context().check_hostname = False
    for offer in ("CHACHA20", "AES", "1.3"):
        server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), unverified_client()
        for other in (server, client):
            other.load_cert_chain("c", "k")
            if offer == "1.3":
                other.minimum_version = ssl.TLSVersion.TLSv1_3
            else:
                other.maximum_version = ssl.TLSVersion.TLSv1_2
                other.set_ciphers(offer)
        for pair in ((own.server_context(), client), (server, own.client_context())):
            if offer in accepted:
                try_handshake(*pair)
            else:
                with pytest.raises(ssl.SSLError):
                    try_handshake(*pair)
