"""The directory of a secure cluster: made, read, and taken while a node runs."""

from __future__ import annotations

import os
import ssl
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest
from cryptography import x509
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from hraftd.security import certificates
from hraftd.security.access import of_administrator, of_user
from hraftd.security.credentials import POLL_SECONDS, Credentials, NodeSecurity
from hraftd.security.directory import (
    add_user,
    listed_users,
    make_directory,
    read_directory,
    remove_user,
)
from hraftd.security.errors import SecurityError
from hraftd.security.users import ANYONE

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

posix = pytest.mark.skipif(os.name != "posix", reason="modes are a matter of POSIX")


class Reactor(Clock):
    """A clock whose threads do their work at once."""

    def getThreadPool(self) -> Reactor:
        return self

    def callInThreadWithCallback(
        self,
        tell: Callable[[bool, object], object],
        work: Callable[..., object],
        *arguments: object,
    ) -> None:
        try:
            result: Any = work(*arguments)
        except SecurityError:
            from twisted.python.failure import Failure

            tell(False, Failure())
        else:
            tell(True, result)

    def callFromThread(self, work: Callable[..., object], *arguments: object) -> None:
        work(*arguments)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    path = tmp_path / "secure"
    make_directory(path)
    return path


@pytest.fixture
def node(directory: Path) -> NodeSecurity:
    return NodeSecurity(directory, ["db1"], Reactor())


def poll(node: NodeSecurity) -> list[str]:
    """Have the node look twice; return what it has logged."""
    with capturedLogs() as events:
        node._reactor.pump([POLL_SECONDS] * 2)
    return [str(formatEvent(event)) for event in events]


@posix
def test_what_is_made(directory: Path) -> None:
    """The secrets are for the owner alone, and the administrator can ask at once."""
    assert directory.stat().st_mode & 0o777 == 0o700
    modes = {path.name: path.stat().st_mode & 0o777 for path in directory.iterdir()}
    assert modes == {
        "ca.pem": 0o644,
        "ca.key": 0o600,
        "admin.password": 0o600,
        "users": 0o600,
    }
    access = of_administrator(directory)()
    assert access.authorization is not None
    assert access.authorization.startswith(b"Basic ")
    assert (directory / "admin.password").read_text().strip() not in repr(access)


def test_programs_follow_the_files(directory: Path) -> None:
    """A client uses a new file at once, but none that is still being copied."""
    latest = of_administrator(directory)
    before = latest()
    assert latest() is before
    password = directory / "admin.password"
    password.write_text("")
    assert latest() is before
    password.write_text("another one\n")
    assert latest().authorization != before.authorization


@posix
def test_what_others_must_not(directory: Path) -> None:
    """A secret that others can read, or a file that they can change, is refused."""
    for name, mode in (("ca.key", 0o644), ("admin.password", 0o604), ("users", 0o606)):
        before = (directory / name).stat().st_mode
        (directory / name).chmod(mode)
        with pytest.raises(SecurityError, match=f"{name}; type: chmod"):
            read_directory(directory).get(name)
        (directory / name).chmod(before)
    (directory / "ca.key").chmod(0o640)
    assert read_directory(directory).get("ca.key")
    directory.chmod(0o777)
    with pytest.raises(SecurityError, match="others can change"):
        read_directory(directory)


@posix
def test_users_stay_the_nodes_file(directory: Path) -> None:
    """The file keeps its owner and mode, as the node may not run as root."""
    path = directory / "users"
    path.chmod(0o640)
    if os.geteuid() == 0:
        os.chown(path, 12, 34)
    before = path.stat()
    add_user(directory, "app", ["read"])
    after = path.stat()
    assert (after.st_uid, after.st_gid) == (before.st_uid, before.st_gid)
    assert after.st_mode == before.st_mode
    assert {one.name for one in directory.iterdir()} == {
        *("ca.pem", "ca.key", "admin.password", "users")
    }


def test_anyone_has_one_line(directory: Path) -> None:
    """Whoever gives anyone other rights takes the earlier ones away."""
    add_user(directory, ANYONE, ["write"])
    add_user(directory, ANYONE, ["read:public/"])
    assert [user.rights for user in listed_users(directory)] == [("read:public/",)]


def test_a_file_that_was_cut_short(directory: Path, node: NodeSecurity) -> None:
    """A shorter prefix would be a wider right, so nobody uses such a file."""
    add_user(directory, "till", ["write:shops/berlin/till41/"])
    path = directory / "users"
    whole = path.read_text()
    node.startService()
    poll(node)
    before = node.current.users
    for cut in range(len(whole)):
        path.write_text(whole[:cut])
        if whole[:cut].endswith("\n"):
            continue
        with pytest.raises(SecurityError, match="users"):
            Credentials.of(read_directory(directory), [])
    path.write_text(whole[:-9])
    (line,) = poll(node)
    assert "no line break" in line
    assert node.current.users is before
    with pytest.raises(SecurityError, match="no line break"):
        add_user(directory, "app", [])
    assert path.read_text() == whole[:-9]


def test_what_is_missing(directory: Path, tmp_path: Path) -> None:
    """Whoever lacks a file hears which one, and how to make it."""
    with pytest.raises(SecurityError, match="hraftd secure"):
        read_directory(tmp_path)
    with pytest.raises(SecurityError, match="cannot read"):
        of_user(ca=tmp_path / "ca.pem")
    with pytest.raises(SecurityError, match="cannot read ~nobody-here/ca"):
        of_user(ca="~nobody-here/ca.pem")
    if os.name == "posix":
        (tmp_path / "loop").symlink_to("loop")
        with pytest.raises(SecurityError, match="cannot read"):
            read_directory(tmp_path / "loop")
    (directory / "ca.key").unlink()
    with pytest.raises(SecurityError, match=r"ca\.key is missing"):
        NodeSecurity(directory, [], Reactor())
    # An administrator needs no key.
    of_administrator(directory)


def test_damaged_files(directory: Path) -> None:
    """Each file that a node cannot use is named."""
    for name in ("ca.pem", "ca.key", "users"):
        whole = (directory / name).read_bytes()
        for damaged in (b"", b"x", b"\xff\xfe", whole[: len(whole) // 2]):
            (directory / name).write_bytes(damaged)
            with pytest.raises(SecurityError, match=name):
                NodeSecurity(directory, [], Reactor())
        (directory / name).write_bytes(whole)


@pytest.mark.slow
def test_a_damaged_certificate(directory: Path) -> None:
    """Whichever byte is wrong, the error names the file."""
    path = directory / "ca.pem"
    der = ssl.PEM_cert_to_DER_cert(path.read_text())
    for position in range(len(der)):
        damaged = der[:position] + bytes([der[position] ^ 1]) + der[position + 1 :]
        path.write_text(ssl.DER_cert_to_PEM_cert(damaged))
        try:
            Credentials.of(read_directory(directory), [])
        except SecurityError as error:
            assert "ca.pem" in str(error)  # noqa: PT017


def test_comments_in_any_language(directory: Path) -> None:
    """As in the list of authorities that many systems have."""
    path = directory / "ca.pem"
    path.write_bytes("# Főtanúsítvány\n".encode() + path.read_bytes())
    of_user(path)
    Credentials.of(read_directory(directory), [])


def test_a_new_user_is_known_soon(directory: Path, node: NodeSecurity) -> None:
    """A node takes changes while it runs, and tells those who remember users."""
    node.startService()
    told: list[int] = []
    node.on_change(lambda: told.append(1))
    assert poll(node) == []
    password = add_user(directory, "app", ["write:app/"])
    assert password is not None
    header = b"Bearer " + password.encode()
    assert node.current.users.find(header) is None
    (line,) = poll(node)
    assert "loaded new certificates" in line
    assert node.current.users.find(header) is not None
    assert told == [1]
    remove_user(directory, "app")
    poll(node)
    assert node.current.users.find(header) is None
    node.stopService()
    assert node._reactor.getDelayedCalls() == []


def test_a_wrong_change(directory: Path, node: NodeSecurity) -> None:
    """The node goes on with what it had, and says so once in the log."""
    node.startService()
    before = node.current
    (directory / "users").write_text("app\n")
    (line,) = poll(node)
    assert "line 1 of users" in line
    assert poll(node) == []
    assert node.current is before
    assert "line 1 of users" in node.outdated
    (directory / "users").write_text("# nobody\n")
    (line,) = poll(node)
    assert "loaded new certificates" in line
    assert node.outdated == ""
    (directory / "users").write_text("app\n")
    assert len(poll(node)) == 1, "it was right in between"


def test_a_short_password(directory: Path, node: NodeSecurity) -> None:
    """A node takes no new one, but all other changes."""
    node.startService()
    authorization = node.current.access.authorization
    (directory / "admin.password").write_text("admin\n")
    password = add_user(directory, "app", [])
    poll(node)
    assert "admin.password needs 16 or more" in node.outdated
    assert node.short_password == ""
    assert node.current.access.authorization == authorization
    assert node.current.users.find(f"Bearer {password}".encode()) is not None
    (directory / "admin.password").write_text("a longer password\n")
    poll(node)
    assert node.current.access.authorization != authorization
    assert node.outdated == ""


@pytest.mark.parametrize(
    "trouble", ["no key", "damaged", pytest.param("readable", marks=posix), "expired"]
)
def test_users_do_without_certificates(
    directory: Path, node: NodeSecurity, monkeypatch: Any, trouble: str
) -> None:
    """Whoever was removed is gone, whatever is wrong with the certificates."""
    password = add_user(directory, "app", ["read"])
    assert password is not None
    node.startService()
    poll(node)
    header = b"Bearer " + password.encode()
    assert node.current.users.find(header) is not None
    match trouble:
        case "no key":
            (directory / "ca.key").unlink()
        case "damaged":
            (directory / "ca.pem").write_text("x")
        case "readable":
            (directory / "ca.key").chmod(0o644)
        case "expired":
            monkeypatch.setattr(certificates.Certificate, "seconds_left", -1.0)
            (directory / "http.pem").touch(0o600)
            (directory / "http.pem").write_bytes(node.current.certificates.of_node.pem)
    remove_user(directory, "app")
    poll(node)
    assert node.current.users.find(header) is None
    assert node.outdated != ""


def test_an_expired_certificate_of_the_http_port(
    directory: Path, monkeypatch: Any
) -> None:
    """The node starts with its own in its place, and takes a new one when it comes."""
    pem = Credentials.of(read_directory(directory), []).certificates.of_node.pem
    (directory / "http.pem").touch(0o600)
    (directory / "http.pem").write_bytes(pem)
    with monkeypatch.context() as patch:
        patch.setattr(certificates.Certificate, "seconds_left", -1.0)
        node = NodeSecurity(directory, [], Reactor())
        assert node.current.certificates.of_http is None
    assert "http.pem expired" in node.outdated
    node.startService()
    (directory / "http.pem").write_bytes(pem + b"\n")
    poll(node)
    assert node.current.certificates.of_http is not None
    assert node.outdated == ""


def test_a_listener_that_fails(directory: Path, node: NodeSecurity) -> None:
    """Its error is logged, and the node takes later changes too."""
    node.startService()
    told: list[float] = []
    node.on_change(lambda: told.append(1 / len(told)))
    for _ in range(2):
        add_user(directory, "app", [])
        assert len(poll(node)) == 2


def test_its_own_certificate_is_renewed(node: NodeSecurity, monkeypatch: Any) -> None:
    """After half of its validity the node makes another one."""
    node.startService()
    before = node.current.certificates.of_node
    assert poll(node) == []
    monkeypatch.setattr(certificates.Certificate, "is_old", True)
    poll(node)
    assert node.current.certificates.of_node != before


def test_a_clock_that_was_ahead(directory: Path, monkeypatch: Any) -> None:
    """What a node makes then is valid also when its clock is right again."""

    class Ahead(datetime):
        @classmethod
        def now(cls, tz: Any = None) -> datetime:
            return datetime.now(tz) + timedelta(days=90)

    with monkeypatch.context() as patch:
        patch.setattr(certificates, "datetime", Ahead)
        made = Credentials.of(read_directory(directory), []).certificates.of_node
    (certificate,) = x509.load_pem_x509_certificates(made.pem)
    assert certificate.not_valid_before_utc < datetime.now(UTC)
    assert not made.is_old


def test_the_last_certificate_of_an_authority(monkeypatch: Any) -> None:
    """Another one would end no later, so the node does not make it again and again."""
    made = certificates.new_certificate(*certificates.new_authority(), [])
    assert made.renewal is not None
    assert not made.is_old
    monkeypatch.setattr(certificates, "_AUTHORITY_DAYS", 0.5)
    made = certificates.new_certificate(*certificates.new_authority(), [])
    assert made.seconds_left < 86_400
    assert not made.is_old


def test_a_certificate_that_ends_soon(node: NodeSecurity, monkeypatch: Any) -> None:
    """Its administrator hears of it a month before."""
    assert list(node.weaknesses) == []
    monkeypatch.setattr(certificates.Certificate, "seconds_left", 5 * 86_400.0)
    (what,) = node.weaknesses
    assert "expires in 5 days" in what


def test_an_unfired_deferred_is_no_trouble(directory: Path) -> None:
    """A disk that hangs does not stop the node from stopping."""
    reactor = Reactor()
    node = NodeSecurity(directory, [], reactor)
    reactor.callInThreadWithCallback = lambda *_: Deferred()  # type: ignore[method-assign]
    node.startService()
    node.stopService()
    assert reactor.getDelayedCalls() == []
