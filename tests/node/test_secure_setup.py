"""What ``--secure`` adds to a node: startup checks, warnings and metrics."""

from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from attrs import evolve
from cryptography import x509
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.logger import capturedLogs, formatEvent

from hraftd.node.joining.startup import take_up_membership
from hraftd.node.listening import CannotStart
from hraftd.node.secure_setup import (
    open_security,
    protect_etcd_users,
    remember_security,
    reminders,
    weaknesses,
    wrap_in_tls,
)
from hraftd.security.directory import make_directory
from tests.node.startup import SETTINGS
from tests.security.authority import CLIENT, SERVER, Authority
from tests.tools.servers import ServerGroup


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    path = tmp_path / "secure"
    make_directory(path)
    return path


def opened(directory: Path, **options: Any) -> Any:
    settings = evolve(SETTINGS, secure=directory, **options)
    return open_security(settings, MemoryReactorClock())


def test_certificate_covers_all_node_addresses_and_the_hosts_in_the_names_file(
    directory: Path,
) -> None:
    (directory / "names").write_text("# a load balancer\nkeys.example.org\n10.0.0.9\n")
    security = opened(
        directory,
        me=evolve(SETTINGS.me, http="db1.example.org:1", raft="[2001:db8::1]:2"),
        http_endpoint="tcp:1:interface=10.0.0.1",
    )
    certificate = x509.load_pem_x509_certificate(
        security.current.certificates.of_node.pem
    )
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    assert {
        *("node.hraftd", "db1.example.org", "keys.example.org", "localhost"),
        *("2001:db8::1", "10.0.0.1", "10.0.0.9", "127.0.0.1"),
    } <= {str(name.value) for name in names.value}


@pytest.mark.medium
@pytest.mark.parametrize(
    "junk",
    ["a b", "a,b", "a:11000", "https://a", "a # b", "a..b", "10.0.0.300", "\x1b[2J"],
)
def test_invalid_line_in_the_names_file_is_ignored_with_a_warning(
    directory: Path, junk: str
) -> None:
    valid = "*.example.org\nbücher.example.\nmy_service\n::1\n"
    (directory / "names").write_text(valid, "utf-8")
    assert list(opened(directory).weaknesses) == []
    (directory / "names").write_text(f"{junk}\n{valid}", "utf-8")
    security = opened(directory)
    [warning] = security.weaknesses
    assert f"ignoring invalid line {junk!r} in the file 'names'" in warning
    pem = security.current.certificates.of_node.pem
    extensions = x509.load_pem_x509_certificate(pem).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert {junk, "my_service"} & {name.value for name in names} == {"my_service"}


def test_invalid_utf8_in_the_names_file_does_not_prevent_startup(
    directory: Path,
) -> None:
    (directory / "names").write_bytes(b"a.example\nm\xfcnchen.example\n")
    [warning] = opened(directory).weaknesses
    assert "nchen.example" in warning


OWN = Authority()
LINES = {
    "node.pem": {
        "was not issued by the CA in ca.pem": Authority().issue(),
        "expired on ": OWN.issue(days=-1),
        "must include the DNS name node.hraftd": OWN.issue(["localhost"]),
        "both for servers and for clients": OWN.issue(uses=SERVER),
        "both for servers and for clients (": OWN.issue(uses=CLIENT),
        "does not match its certificate": OWN.issue().partition(b"-----BEGIN EC")[0]
        + b"-----BEGIN EC"
        + OWN.issue().partition(b"-----BEGIN EC")[2],
        "node.pem does not contain a PEM private key": OWN.pem,
    },
    "users": {"line 1 of the users file": b"app\n", "users is not UTF-8": b"\xff"},
    "admin.password": {"admin.password is missing or empty": b"\n"},
    "http.pem": {"http.pem does not contain a valid PEM certificate": b"x"},
}


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "reason", "content"),
    [
        (name, reason, content)
        for name, cases in LINES.items()
        for reason, content in cases.items()
    ],
)
def test_node_refuses_to_start_with_an_unusable_security_directory(
    directory: Path, name: str, reason: str, content: bytes
) -> None:
    (directory / "ca.pem").write_bytes(OWN.pem)
    (directory / "ca.key").unlink()
    for file, right in (("node.pem", OWN.issue()), (name, content)):
        (directory / file).write_bytes(right)
        (directory / file).chmod(0o600)
    with pytest.raises(CannotStart) as refused:
        opened(directory)
    assert str(refused.value).startswith(f"--secure {directory}: ")
    assert reason in str(refused.value)
    assert "\n" not in str(refused.value)


def test_secure_node_needs_an_explicit_option_to_restart_insecurely(
    tmp_path: Path,
) -> None:

    def start(**options: Any) -> None:
        remember_security(evolve(SETTINGS, data_dir=tmp_path, **options))

    secure = {"secure": Path("x")}
    for way_back in ({**secure, "insecure_too": True}, {"insecure": True}):
        start()
        start(**secure)
        for _ in range(2):
            with pytest.raises(CannotStart, match="belongs to a secure node; start it"):
                start()
        start(**secure)
        start(**way_back)
    start()
    remember_security(evolve(SETTINGS, **secure))
    with pytest.raises(CannotStart, match=r"cannot update .*hraftd\.sqlite3-secure: "):
        remember_security(evolve(SETTINGS, data_dir=tmp_path / "gone", **secure))


def test_short_password_opens_an_existing_cluster_but_creates_none(
    directory: Path,
) -> None:
    (directory / "admin.password").write_text("admin\n")
    group = ServerGroup()
    security = opened(directory)
    with pytest.raises(CannotStart, match="cannot create a new cluster"):
        take_up_membership(SETTINGS, group.start("a"), security)
    assert "resumed" in take_up_membership(SETTINGS, group.first("b"), security)


@pytest.mark.parametrize("insecure_too", [False, True])
def test_node_that_admits_strangers_refuses_to_run_with_etcds_users(
    insecure_too: bool,
) -> None:
    settings = evolve(SETTINGS, insecure_too=insecure_too)
    gateway = SimpleNamespace(accounts=SimpleNamespace(listeners=[]))
    gateway.store = SimpleNamespace(accounts=None)
    failures: list[str] = []
    protect_etcd_users(settings, gateway, failures.append)
    assert not failures
    gateway.store.accounts = object()
    for listener in gateway.accounts.listeners:
        listener()
    assert len(failures) == insecure_too
    with pytest.raises(CannotStart) if insecure_too else nullcontext():
        protect_etcd_users(settings, gateway, failures.append)


def weak(security: Any = None, **options: Any) -> list[str]:
    """Return the security weaknesses of a node with these options."""
    return weaknesses(evolve(SETTINGS, **options), security)


def test_ports_reachable_without_a_password_are_reported() -> None:
    assert weak() == []
    assert weak(http_endpoint="unix:/run/hraftd") == []
    for endpoint in ("tcp:1", "tcp:1:interface=10.0.0.1", "tcp6:1:interface=\\:\\:"):
        (what,) = weak(http_endpoint=endpoint)
        assert "can reach the HTTP port" in what
    (what,) = weak(http_endpoint="tcp:1", raft_endpoint="tcp:2")
    assert "can reach the HTTP or the Raft port" in what


@pytest.mark.medium
def test_secure_node_reports_weak_or_outdated_credentials(directory: Path) -> None:
    """Its ports are not reported as open."""
    assert weak(opened(directory), http_endpoint="tcp:1") == []
    (what,) = weak(opened(directory), insecure_too=True)
    assert "--insecure-too gives full access" in what
    (directory / "admin.password").write_text("admin\n")
    (what,) = weak(opened(directory))
    assert "admin.password contains a weak password" in what
    (directory / "http.pem").touch(0o600)
    (directory / "http.pem").write_bytes(OWN.issue(days=-1))
    assert any("http.pem expired" in what for what in weak(opened(directory)))


def test_security_warnings_are_logged_at_startup_and_then_daily() -> None:
    clock = MemoryReactorClock()
    service = reminders(clock, lambda: ["the port is open"])
    with capturedLogs() as events:
        service.startService()
        clock.pump([3600] * 49)
        service.stopService()
    assert [str(formatEvent(event)) for event in events] == ["the port is open"] * 3
    assert clock.getDelayedCalls() == []


def test_plaintext_client_is_told_to_use_https_and_logging_is_rate_limited(
    directory: Path,
) -> None:
    clock = MemoryReactorClock()
    site: Any = Factory.forProtocol(Protocol)
    security = opened(directory)
    factory = wrap_in_tls(site, lambda: security.current.certificates.http, clock)
    with capturedLogs() as events:
        for _ in range(100):
            layer = factory.buildProtocol(None)
            transport = StringTransport()
            layer.makeConnection(transport)
            layer.dataReceived(b"GET / HTTP/1.1\r\n")
            assert b"use https://" in transport.value()
            assert transport.disconnecting
    lines = [str(formatEvent(event)) for event in events]
    assert len(lines) == 5
    assert lines[0] == (
        "TLS failed with the client at 192.168.1.1: the client connected without TLS"
    )
