"""The directory of a secure cluster: creating, reading and reloading it."""

import os
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
from cryptography import x509
from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs, formatEvent

from hraftd.security import certificates
from hraftd.security.access import for_administrator, for_user
from hraftd.security.adoption import MARKER
from hraftd.security.credentials import POLL_SECONDS, Credentials, NodeSecurity
from hraftd.security.directory import make_directory, mark_users, read_directory
from hraftd.security.edits import UserLines
from hraftd.security.errors import SecurityError
from hraftd.security.users import ANYONE
from hraftd.storage.directory_lock import DirectoryLock
from tests.tools.reactors import SynchronousReactor
from tests.tools.users import (
    add_certificate,
    add_user,
    change_rights,
    listed_certificates,
    listed_users,
    remove_user,
)

if TYPE_CHECKING:
    from pathlib import Path

posix = pytest.mark.skipif(os.name != "posix", reason="modes are a matter of POSIX")


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    path = tmp_path / "secure"
    make_directory(path)
    return path


@pytest.fixture
def node(directory: Path) -> NodeSecurity:
    return NodeSecurity(directory, ["db1"], SynchronousReactor())


def poll(node: NodeSecurity) -> list[str]:
    """Let the node poll twice, and return what it logged."""
    with capturedLogs() as events:
        node._reactor.pump([POLL_SECONDS] * 2)
    return [str(formatEvent(event)) for event in events]


@posix
def test_new_directory_holds_admin_credentials_and_keeps_secrets_private(
    directory: Path,
) -> None:
    assert directory.stat().st_mode & 0o777 == 0o700
    modes = {path.name: path.stat().st_mode & 0o777 for path in directory.iterdir()}
    assert modes == {
        "ca.pem": 0o644,
        "ca.key": 0o600,
        "admin.password": 0o600,
        "users": 0o600,
    }
    access = for_administrator(directory)()
    assert access.authorization is not None
    assert access.authorization.startswith(b"Basic ")
    assert (directory / "admin.password").read_text().strip() not in repr(access)


def test_client_reloads_changed_credential_files_but_ignores_incomplete_ones(
    directory: Path,
) -> None:
    latest = for_administrator(directory)
    before = latest()
    assert latest() is before
    password = directory / "admin.password"
    password.write_text("")
    assert latest() is before
    password.write_text("another one\n")
    assert latest().authorization != before.authorization


@posix
def test_files_with_unsafe_permissions_are_refused(directory: Path) -> None:
    """Others must not be able to read a secret or to change any file."""
    for name, mode in (("ca.key", 0o644), ("admin.password", 0o604), ("users", 0o606)):
        before = (directory / name).stat().st_mode
        (directory / name).chmod(mode)
        with pytest.raises(SecurityError, match=f"{name} is .*; run: chmod"):
            read_directory(directory).get(name)
        (directory / name).chmod(before)
    (directory / "ca.key").chmod(0o640)
    assert read_directory(directory).get("ca.key")
    directory.chmod(0o777)
    with pytest.raises(SecurityError, match="writable by other users"):
        read_directory(directory)


@posix
def test_users_file_keeps_its_owner_and_mode_when_edited(directory: Path) -> None:
    """The node needs this because it may not be running as root."""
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


def test_file_that_has_changed_since_adoption_is_not_marked(directory: Path) -> None:
    adopted = read_directory(directory).text("users")
    add_user(directory, "late", ["read"])
    with pytest.raises(SecurityError, match="users has changed"):
        mark_users(directory, adopted)
    assert [user.name for user in listed_users(directory)] == ["late"]


def test_edit_that_a_node_would_reject_is_not_stored(directory: Path) -> None:
    with pytest.raises(SecurityError, match="unknown role dev"):
        add_user(directory, "app", ["role:dev"])
    assert not listed_users(directory)


def test_only_a_user_with_a_password_can_have_a_certificate() -> None:
    users = UserLines("anyone - read\n")
    with pytest.raises(SecurityError, match="unknown user app"):
        users.check_certifiable("app")
    with pytest.raises(SecurityError, match="anyone cannot have a certificate"):
        users.add_certificate(ANYONE, b"")


def test_new_anonymous_rights_replace_the_old_ones(directory: Path) -> None:
    add_user(directory, ANYONE, ["write"])
    add_user(directory, ANYONE, ["read:public/"])
    assert [user.rights for user in listed_users(directory)] == [("read:public/",)]


@pytest.mark.medium
def test_truncated_users_file_is_rejected(directory: Path, node: NodeSecurity) -> None:
    """A truncated prefix would grant wider rights than intended."""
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
    assert "does not end with a newline" in line
    assert node.current.users is before
    with pytest.raises(SecurityError, match="does not end with a newline"):
        add_user(directory, "app", [])
    assert path.read_text() == whole[:-9]


def test_error_names_the_missing_file_and_how_to_create_it(
    directory: Path, tmp_path: Path
) -> None:
    with pytest.raises(SecurityError, match="hraftd secure"):
        read_directory(tmp_path)
    with pytest.raises(SecurityError, match="cannot read"):
        for_user(ca=tmp_path / "ca.pem")
    with pytest.raises(SecurityError, match="cannot read ~nobody-here/ca"):
        for_user(ca="~nobody-here/ca.pem")
    if os.name == "posix":
        (tmp_path / "loop").symlink_to("loop")
        with pytest.raises(SecurityError, match="cannot read"):
            read_directory(tmp_path / "loop")
    (directory / "ca.key").unlink()
    with pytest.raises(SecurityError, match=r"ca\.key is missing"):
        NodeSecurity(directory, [], SynchronousReactor())
    # An administrator needs no key.
    for_administrator(directory)


def test_error_names_the_damaged_file(directory: Path) -> None:
    for name in ("ca.pem", "ca.key", "users"):
        whole = (directory / name).read_bytes()
        for damaged in (b"", b"x", b"\xff\xfe", whole[: len(whole) // 2]):
            (directory / name).write_bytes(damaged)
            with pytest.raises(SecurityError, match=name):
                NodeSecurity(directory, [], SynchronousReactor())
        (directory / name).write_bytes(whole)


@pytest.mark.slow
def test_error_names_the_certificate_file_whichever_byte_is_damaged(
    directory: Path,
) -> None:
    path = directory / "ca.pem"
    der = ssl.PEM_cert_to_DER_cert(path.read_text())
    for position in range(len(der)):
        damaged = der[:position] + bytes([der[position] ^ 1]) + der[position + 1 :]
        path.write_text(ssl.DER_cert_to_PEM_cert(damaged))
        try:
            Credentials.of(read_directory(directory), [])
        except SecurityError as error:
            assert "ca.pem" in str(error)  # noqa: PT017


def test_certificate_file_may_have_non_ascii_comments(directory: Path) -> None:
    """The CA bundles of many systems contain such comments."""
    path = directory / "ca.pem"
    path.write_bytes("# Főtanúsítvány\n".encode() + path.read_bytes())
    for_user(path)
    Credentials.of(read_directory(directory), [])


def test_running_node_picks_up_a_new_user_and_notifies_listeners(
    directory: Path, node: NodeSecurity
) -> None:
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


def test_invalid_edit_to_the_users_file_is_ignored_and_logged_once(
    directory: Path, node: NodeSecurity
) -> None:
    node.startService()
    before = node.current
    (directory / "users").write_text("app\n")
    (line,) = poll(node)
    assert "line 1 of the users file" in line
    assert poll(node) == []
    assert node.current is before
    assert "line 1 of the users file" in node.load_error
    (directory / "users").write_text("# nobody\n")
    (line,) = poll(node)
    assert "loaded new certificates" in line
    assert node.load_error == ""
    (directory / "users").write_text("app\n")
    assert len(poll(node)) == 1, "the file was valid in between"


def test_short_admin_password_is_ignored_but_other_changes_take_effect(
    directory: Path, node: NodeSecurity
) -> None:
    node.startService()
    authorization = node.current.access.authorization
    (directory / "admin.password").write_text("admin\n")
    password = add_user(directory, "app", [])
    poll(node)
    assert "admin.password must have at least 16" in node.load_error
    assert node.short_password == ""
    assert node.current.access.authorization == authorization
    assert node.current.users.find(f"Bearer {password}".encode()) is not None
    (directory / "admin.password").write_text("a longer password\n")
    poll(node)
    assert node.current.access.authorization != authorization
    assert node.load_error == ""


@pytest.mark.medium
@pytest.mark.parametrize(
    "trouble", ["no key", "damaged", pytest.param("readable", marks=posix), "expired"]
)
def test_user_removal_takes_effect_despite_broken_certificates(
    directory: Path, node: NodeSecurity, monkeypatch: Any, trouble: str
) -> None:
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
    assert node.load_error != ""


@pytest.mark.medium
def test_node_certificate_is_used_if_the_http_certificate_expired(
    directory: Path, monkeypatch: Any
) -> None:
    """The node still starts, and picks up a new certificate when one appears."""
    pem = Credentials.of(read_directory(directory), []).certificates.of_node.pem
    (directory / "http.pem").touch(0o600)
    (directory / "http.pem").write_bytes(pem)
    with monkeypatch.context() as patch:
        patch.setattr(certificates.Certificate, "seconds_left", -1.0)
        node = NodeSecurity(directory, [], SynchronousReactor())
        assert node.current.certificates.of_http is None
    assert "http.pem expired" in node.load_error
    node.startService()
    (directory / "http.pem").write_bytes(pem + b"\n")
    poll(node)
    assert node.current.certificates.of_http is not None
    assert node.load_error == ""


def test_failing_listener_is_logged_and_does_not_block_later_changes(
    directory: Path, node: NodeSecurity
) -> None:
    node.startService()
    told: list[float] = []
    node.on_change(lambda: told.append(1 / len(told)))
    for _ in range(2):
        add_user(directory, "app", [])
        assert len(poll(node)) == 2


def test_node_renews_its_certificate_halfway_through_its_validity(
    node: NodeSecurity, monkeypatch: Any
) -> None:
    node.startService()
    before = node.current
    assert poll(node) == []
    monkeypatch.setattr(certificates.Certificate, "is_old", True)
    poll(node)
    assert node.current.certificates.of_node != before.certificates.of_node
    assert node.current.users is before.users


def test_certificate_issued_while_the_clock_is_ahead_is_valid_once_it_is_corrected(
    directory: Path, monkeypatch: Any
) -> None:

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


def test_certificate_that_expires_with_its_ca_is_not_renewed(
    monkeypatch: Any,
) -> None:
    """A new certificate would expire no later, so renewal would repeat endlessly."""
    made = certificates.new_certificate(*certificates.new_authority(), [])
    assert made.renewal is not None
    assert not made.is_old
    monkeypatch.setattr(certificates, "_AUTHORITY_DAYS", 0.5)
    made = certificates.new_certificate(*certificates.new_authority(), [])
    assert made.seconds_left < 86_400
    assert not made.is_old


def test_node_warns_a_month_before_a_certificate_expires(
    node: NodeSecurity, monkeypatch: Any
) -> None:
    assert list(node.weaknesses) == []
    monkeypatch.setattr(certificates.Certificate, "seconds_left", 5 * 86_400.0)
    (what,) = node.weaknesses
    assert "expires in 5 days" in what
    monkeypatch.setattr(certificates.Certificate, "seconds_left", -5 * 86_400.0)
    (what,) = node.weaknesses
    assert "expires in 0 days" in what


def test_node_warns_while_its_users_file_differs_from_the_adopted_text(
    directory: Path, node: NodeSecurity
) -> None:
    node.startService()
    add_user(directory, "app", ["read"])
    poll(node)
    text = node.current.file.text
    node.follow_cluster((text, text))
    assert list(node.weaknesses) == []
    remove_user(directory, "app")
    logged = poll(node)
    (warning,) = node.weaknesses
    assert "differs from the file that the cluster has taken" in warning
    assert warning.endswith("this node refuses app")
    assert warning in logged
    with capturedLogs() as events:
        node.follow_cluster((f"{text}# An unrelated change\n", text))
    assert (events, node.suspended) == ([], {"app"})
    # The change is repeated in the cluster.
    node.follow_cluster((node.current.file.text, text))
    assert (list(node.weaknesses), node.suspended) == ([], set())


@pytest.mark.parametrize(("count", "end"), [(5, "u3, u4"), (7, "u3, u4 and 2 more")])
def test_warning_names_at_most_five_refused_users(
    node: NodeSecurity, count: int, end: str
) -> None:
    users = UserLines("")
    for number in range(count):
        users.add_user(f"u{number}", ["read"])
    node.follow_cluster((users.text, users.text))
    (warning,) = node.weaknesses
    assert warning.endswith(f"refuses u0, u1, u2, {end}")


@pytest.mark.parametrize("text", [None, MARKER], ids=["deleted", "marker"])
def test_file_without_users_takes_nobody_away_from_the_cluster(
    directory: Path, text: str | None
) -> None:
    add_user(directory, "app", ["read"])
    path = directory / "users"
    adopted = path.read_text()
    if text is None:
        path.unlink()
    else:
        path.write_text(text)
    node = NodeSecurity(directory, [], SynchronousReactor())
    assert node.current.file.is_marker == (text is not None)
    node.follow_cluster((adopted, adopted))
    assert (list(node.weaknesses), node.suspended) == ([], set())


def test_http_port_accepts_the_certificates_of_the_clusters_users(
    node: NodeSecurity,
) -> None:
    adopted = node.current.file.text
    der, _ = certificates.new_client_certificate("app")
    users = UserLines(adopted)
    users.add_user("app", ["read"])
    users.add_certificate("app", der)
    for text, accepted in (users.text, {der}), (adopted, set()):
        node.follow_cluster((text, adopted))
        assert node.current.certificates.of_users == accepted


def test_removed_user_stays_removed_when_another_file_changes(directory: Path) -> None:
    add_user(directory, "app", ["read"])
    node = NodeSecurity(directory, [], SynchronousReactor())
    node.startService()
    remove_user(directory, "app")
    poll(node)
    (directory / "names").write_text("db2\n")
    assert poll(node)
    assert {user.name for user in node.current.users.by_digest.values()} == {"admin"}


def test_unreadable_users_of_the_cluster_are_logged_and_leave_only_admin(
    directory: Path, node: NodeSecurity
) -> None:
    node.startService()
    add_user(directory, "app", ["read"])
    poll(node)
    with capturedLogs() as events:
        node.follow_cluster(("a b c\n", node.current.file.text))
    (event,) = events
    assert formatEvent(event).startswith("cannot use the cluster's users: ")
    assert {user.name for user in node.current.users.by_digest.values()} == {"admin"}


def test_hung_disk_does_not_prevent_the_node_from_stopping(directory: Path) -> None:
    reactor = SynchronousReactor()
    node = NodeSecurity(directory, [], reactor)
    reactor.callInThreadWithCallback = lambda *_: Deferred()  # type: ignore[method-assign]
    node.startService()
    node.stopService()
    assert reactor.getDelayedCalls() == []


@pytest.mark.medium
@pytest.mark.skipif(os.name != "posix", reason="only POSIX can lock a directory")
@pytest.mark.parametrize("platform", [sys.platform, "freebsd"])
def test_concurrent_changes_to_the_users_are_all_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, platform: str
) -> None:
    """They also do not wait for a node that keeps its data in the same directory."""
    for module in "security.private_files", "storage.directory_lock":
        monkeypatch.setattr(f"hraftd.{module}.sys", SimpleNamespace(platform=platform))
    directory = tmp_path / "shared"
    make_directory(directory)
    names = [f"user{number}" for number in range(8)]

    def change(name: str) -> None:
        add_user(directory, name, ["write"])
        add_user(directory, f"{name}-removed", [])
        files = tmp_path / f"{name}.crt", tmp_path / f"{name}.key"
        add_certificate(directory, name, *files)
        change_rights(directory, name, ["read"])
        remove_user(directory, f"{name}-removed")

    node = DirectoryLock(directory)
    assert node.acquire()
    with ThreadPoolExecutor(len(names)) as pool:
        try:
            list(pool.map(change, names, timeout=30))
        finally:
            node.release()
    for entries in (listed_users(directory), listed_certificates(directory)):
        found = sorted((entry.name, entry.rights) for entry in entries)
        assert found == [(name, ("read",)) for name in names]
