"""``--auto-tls`` and ``--peer-auto-tls`` encrypt, and never pass for authentication."""

import os
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from twisted.internet.task import Clock

from hraftd.cli.etcd.flags import FlagError
from hraftd.node.etcd_startup.etcd_ports import EtcdPorts
from hraftd.node.listening import CannotStart
from hraftd.node.secure_setup import weaknesses
from hraftd.security.diagnosis import try_handshake
from hraftd.security.own_certificates import OwnCertificates
from tests.cli.etcd_options import PEER_TLS, TLS, settings_for, warnings_for
from tests.node.etcd_startup.certificates import CA, PEERS, warnings_at_start, write
from tests.tools.virtual_cluster import VirtualCluster

pytestmark = pytest.mark.medium

CLIENTS = "--listen-client-urls https://a:2,https://[::1]:2 --auto-tls"
LINKS = "--listen-peer-urls https://b:1 --peer-auto-tls"
CERTIFICATE = Path("default.etcd/fixtures/client/cert.pem")
KEY = CERTIFICATE.with_name("key.pem")


@pytest.fixture(autouse=True)
def _empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def certificate_after_start(line: str = CLIENTS) -> x509.Certificate:
    warnings_at_start(line)
    return x509.load_pem_x509_certificate(CERTIFICATE.read_bytes())


def peer_of(line: str) -> OwnCertificates:
    warnings_at_start(line)
    return OwnCertificates(settings_for(line).etcd.peer_files)


def test_certificate_is_made_once_and_each_start_warns() -> None:
    first = certificate_after_start()
    [warning] = warnings_at_start(CLIENTS).splitlines()
    assert "--auto-tls encrypts connections, but authenticates nobody" in warning
    assert certificate_after_start() == first
    assert os.name == "nt" or KEY.stat().st_mode & 0o077 == 0
    assert "full access" in weaknesses(settings_for(CLIENTS), None)[0]


@pytest.mark.parametrize(
    ("flag", "years"), [("", 1), ("--self-signed-cert-validity=7", 7)]
)
def test_certificate_names_the_hosts_and_lasts_as_asked(flag: str, years: int) -> None:
    made = certificate_after_start(f"{CLIENTS} {flag}")
    assert (made.not_valid_after_utc - datetime.now(UTC)).days == 365 * years - 1
    names = made.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert {"a", "::1"} <= {str(name.value) for name in names}


@pytest.mark.parametrize("years", ["0", "-1", "1.5", "x"])
def test_invalid_validity_is_refused(years: str) -> None:
    with pytest.raises(FlagError, match="--self-signed-cert-validity"):
        settings_for(f"{CLIENTS} --self-signed-cert-validity={years}")


def test_validity_beyond_the_calendar_is_shortened() -> None:
    assert certificate_after_start(f"{CLIENTS} --self-signed-cert-validity=99999")


@pytest.mark.parametrize("fault", ["expired", "empty", "other key", "no key"])
def test_unusable_pair_is_replaced(fault: str) -> None:
    first = certificate_after_start()
    write(CA.issue(days=-1))
    if fault == "no key":
        KEY.unlink()
    else:
        KEY.write_bytes(b"" if fault == "empty" else Path("k").read_bytes())
    if fault == "expired":
        CERTIFICATE.write_bytes(Path("c").read_bytes())
    second = certificate_after_start()
    assert second != first
    assert second.not_valid_after_utc > datetime.now(UTC)


@pytest.mark.parametrize(
    ("days", "verb"), [(334, None), (336, "expires"), (366, "expired")]
)
def test_restart_replaces_a_certificate_exactly_if_the_node_warns(
    days: int, verb: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = certificate_after_start()
    running = EtcdPorts(settings_for(CLIENTS).etcd, Clock())

    class Later(datetime):
        @classmethod
        def now(cls, zone):
            return datetime.now(zone) + timedelta(days)

    monkeypatch.setattr("hraftd.security.certificates.datetime", Later)
    advice = [f"{verb} on" in it and "restart" in it for it in running.weaknesses()]
    assert advice == ([True] if verb else [])
    assert (certificate_after_start() == first) == (verb is None)
    assert EtcdPorts(settings_for(CLIENTS).etcd, Clock()).weaknesses() == []


def test_operators_certificate_gets_no_advice_to_restart() -> None:
    write(CA.issue(days=1))
    assert EtcdPorts(settings_for(TLS).etcd, Clock()).weaknesses() == []


def test_new_host_keeps_the_certificate_until_the_advice_is_followed() -> None:
    first = certificate_after_start()
    moved = CLIENTS.replace("//a:", "//moved:")
    assert "is not valid for moved; for a new one, delete" in warnings_at_start(moved)
    assert certificate_after_start(moved) == first
    CERTIFICATE.unlink()
    assert "created the certificate" in warnings_at_start(moved)
    assert "not valid" not in warnings_at_start(moved)


def test_peer_that_has_moved_needs_no_new_certificate() -> None:
    warnings_at_start(LINKS)
    [warning] = warnings_at_start(LINKS.replace("//b:", "//moved:")).splitlines()
    assert "authenticates nobody" in warning


def test_status_has_the_warnings_about_certificates(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = VirtualCluster(tmp_path, "a")
    nodes.boot()
    monkeypatch.setattr(EtcdPorts, "weaknesses", lambda _: ["it expires"])
    assert "it expires" in nodes.succeed("GET /status").content["weaknesses"]
    nodes.kill("a")


def test_unwritable_directory_is_reported() -> None:
    Path("default.etcd").mkdir()
    Path("default.etcd/fixtures").touch()
    with pytest.raises(CannotStart, match="--auto-tls: cannot create"):
        EtcdPorts(settings_for(CLIENTS).etcd, Clock())


@pytest.mark.parametrize(
    "line",
    [
        f"{CLIENTS} --trusted-ca-file ca",
        f"{CLIENTS} --client-cert-auth",
        f"{LINKS} --peer-trusted-ca-file ca",
        f"{LINKS} --peer-client-cert-auth",
        f"{LINKS} --peer-trusted-ca-file ca --peer-cert-allowed-cn a",
    ],
)
def test_flag_that_asks_for_authentication_is_refused(line: str) -> None:
    with pytest.raises(FlagError, match="authenticates nobody"):
        settings_for(line)


def test_only_other_self_signed_peers_accept_such_a_peer() -> None:
    one, other = peer_of(LINKS), peer_of(f"{LINKS} --name other")
    try_handshake(one.server_context(), other.client_context())
    write(CA.issue())
    # The flag changes nothing at a peer that has a certificate.
    for line in PEERS, f"{PEERS} --peer-auto-tls", f"{PEER_TLS} --peer-auto-tls":
        strict = peer_of(line)
        strict.client_context().check_hostname = False
        with pytest.raises(ssl.SSLCertVerificationError):
            try_handshake(one.server_context(), strict.client_context())
    with pytest.raises(ssl.SSLError):
        try_handshake(peer_of(PEERS).server_context(), one.client_context())


def test_flag_beside_a_certificate_is_ignored_with_a_warning() -> None:
    settings, warning = warnings_for(f"{TLS} --auto-tls")
    assert "--auto-tls is ignored" in warning
    assert settings == settings_for(TLS)
