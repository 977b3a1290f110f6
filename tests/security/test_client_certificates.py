"""Client certificates, from the directory through real handshakes to the HTTP site."""

import shutil
import ssl
from typing import TYPE_CHECKING

import pytest
from twisted.logger import capturedLogs, formatEvent

from hraftd.node.secure_setup import wrap_in_tls
from hraftd.security.certificates import new_certificate
from hraftd.security.contexts import NODE_NAME, for_clients
from hraftd.security.credentials import Credentials
from hraftd.security.directory import make_directory, read_directory
from hraftd.security.errors import SecurityError
from tests.security.links import CertifiedNode, Link
from tests.tools.users import (
    add_certificate,
    add_user,
    change_rights,
    listed_certificates,
    remove_user,
)
from tests.web.secure import request

if TYPE_CHECKING:
    from pathlib import Path


@pytest.fixture(params=[True, False], ids=["fast path", "twisted.web"])
def node(request: pytest.FixtureRequest, tmp_path: Path) -> CertifiedNode:
    return CertifiedNode(tmp_path, fast_path=request.param)


@pytest.mark.medium
def test_certificate_has_the_current_rights_of_its_user(node: CertifiedNode) -> None:
    link = node.connect(node.issue("app"))
    assert link.status("PUT /key/app/x", None, "1") == 200
    assert link.status("GET /key/other/x") == 403
    assert link.status("POST /snapshot") == 403
    change_rights(node.directory, "app", ["read"])
    node.reload()
    assert link.status("GET /key/other/x") == 404
    assert link.status("PUT /key/app/x", None, "1") == 403


@pytest.mark.medium
def test_identical_requests_are_judged_by_their_own_connections(
    node: CertifiedNode,
) -> None:
    add_user(node.directory, "anyone", ["read:other/"])
    app, other = node.connect(node.issue("app")), node.connect(node.issue("other"))
    anonymous = node.connect(None)
    assert app.status("PUT /key/app/x", None, "1") == 200
    assert other.status("PUT /key/other/x", None, "1") == 200
    links = [app, other, anonymous] * 2
    for key, expected in (("app/x", [200, 403, 401]), ("other/x", [403, 200, 200])):
        line = f"GET /key/{key}?level=none"
        assert [link.status(line) for link in links] == expected * 2


@pytest.mark.medium
def test_password_takes_precedence(node: CertifiedNode) -> None:
    link = node.connect(node.issue("app"))
    assert link.status("GET /key/app/x", node.other) == 403
    assert link.status("GET /key/other/x", node.other) == 404
    assert link.status("GET /key/app/x", "app:wrong") == 401


def test_browser_cannot_use_a_certificate(node: CertifiedNode) -> None:
    link = node.connect(node.issue("app"))
    for header in (
        "Sec-Fetch-Site: cross-site",
        "Origin: https://elsewhere.example",
        "Origin: https://trusted.example",
        "Accept-Language: en",
    ):
        assert link.status("GET /key/app/x") == 404
        assert link.status("GET /key/app/x", None, "", header) == 401


@pytest.mark.medium
@pytest.mark.parametrize("by_hand", [False, True])
def test_certificate_ends_with_its_user_and_is_not_inherited(
    node: CertifiedNode, by_hand: bool
) -> None:
    files = node.issue("app")
    node.issue("other")
    link, watch = node.connect(files), node.connect(files)
    assert watch.send(request("GET /watch?prefix=app/")).startswith(b"HTTP/1.1 200")
    change_rights(node.directory, "other", ["read"])
    node.reload()
    assert link.status("PUT /key/app/x", None, "1") == 200
    assert b"app/x" in watch.read()
    if by_hand:
        # Older versions also leave the certificate's line behind.
        users = node.directory / "users"
        lines = users.read_text().splitlines(keepends=True)
        users.write_text("".join(each for each in lines if not each.startswith("app ")))
    else:
        remove_user(node.directory, "app")
    for _ in range(2):
        add_user(node.directory, "app", ["write:app/"])
    remove_user(node.directory, "app", but_newest=True)
    node.reload()
    assert watch.read().endswith(b"0\r\n\r\n")
    assert link.status("GET /key/app/x") == 401
    assert node.connect(files).status("GET /key/app/x") == 401
    assert [entry.name for entry in listed_certificates(node.directory)] == ["other"]


@pytest.mark.medium
def test_rotation_keeps_only_the_newest_certificate(node: CertifiedNode) -> None:
    both = [node.issue("app", stem) for stem in ("old", "new")]
    old, new = map(node.connect, both)
    assert [link.status("GET /status") for link in (old, new)] == [200, 200]
    add_user(node.directory, "app", ["read:new/"])
    remove_user(node.directory, "app", but_newest=True)
    node.reload()
    assert [link.status("GET /key/new/x") for link in (old, new)] == [401, 404]


@pytest.mark.medium
def test_clients_are_asked_only_while_a_certificate_exists(node: CertifiedNode) -> None:
    def is_asking() -> bool:
        return node.security.current.certificates.http.verify_mode != ssl.CERT_NONE

    assert not is_asking()
    files = node.issue("app")
    assert is_asking()
    remove_user(node.directory, "app")
    node.reload()
    assert not is_asking()
    assert node.connect(files).status("GET /status") == 401


def test_clients_are_not_invited_to_compress_their_certificates(
    node: CertifiedNode,
) -> None:
    """The node could not read such a certificate, and so not tolerate a foreign one."""
    op_no_rx_certificate_compression = 1 << 34
    node.issue("app")
    options = node.security.current.certificates.http.options
    assert options & op_no_rx_certificate_compression


@pytest.mark.medium
def test_certificate_works_under_both_names_of_a_node_with_http_pem(
    node: CertifiedNode,
) -> None:
    files = node.issue("app")
    contents = read_directory(node.directory)
    certificate = new_certificate(contents["ca.pem"], contents["ca.key"], ["localhost"])
    (node.directory / "http.pem").touch(0o600)
    (node.directory / "http.pem").write_bytes(certificate.pem)
    node.reload()
    assert node.security.current.certificates.of_http is not None
    for name in ("localhost", NODE_NAME):
        assert node.connect(files, name).status("GET /status") == 200


@pytest.mark.medium
def test_certificate_is_never_a_nodes(node: CertifiedNode) -> None:
    add_user(node.directory, NODE_NAME, ["write"])
    files = node.issue(NODE_NAME, "impostor")
    with pytest.raises(ssl.SSLError, match="UNKNOWN_CA"):
        node.connect(files, NODE_NAME, to_raft=True).read()
    assert node.connect(files, NODE_NAME).status("POST /snapshot") == 403


@pytest.mark.medium
def test_certificate_from_another_cluster_is_ignored(node: CertifiedNode) -> None:
    copy = shutil.copytree(node.directory, node.folder / "copy")
    files = node.folder / "copy.crt", node.folder / "copy.key"
    add_certificate(copy, "app", *files)
    node.issue("app")
    link = node.connect(files)
    assert link.status("GET /key/app/x") == 401
    assert link.status("GET /key/other/x", node.other) == 404


@pytest.mark.medium
def test_certificate_works_on_an_open_connection_once_the_node_knows_it(
    node: CertifiedNode,
) -> None:
    """A program may start before the users file has reached the node."""
    node.issue("other")
    files = node.folder / "app.crt", node.folder / "app.key"
    add_certificate(node.directory, "app", *files)
    link = node.connect(files)
    assert link.status("GET /key/app/x") == 401
    node.reload()
    assert link.status("GET /key/app/x") == 404


@pytest.mark.parametrize("rest", ["app", "app {} !", "app {} AAAA"])
def test_damaged_certificate_is_reported(tmp_path: Path, rest: str) -> None:
    make_directory(tmp_path)
    add_user(tmp_path, "app", [])
    text = (tmp_path / "users").read_text()
    line = f"#hraftd-certificate {rest.format(text.split()[-1])}\n"
    (tmp_path / "users").write_text(text + line)
    # The line follows a comment and the line of the user.
    with pytest.raises(SecurityError, match=r"line 3 .* certificate is damaged"):
        Credentials.of(read_directory(tmp_path), [])
    with pytest.raises(SecurityError, match=r"line 3 .* certificate is damaged"):
        listed_certificates(tmp_path)


def test_file_with_a_damaged_certificate_changes_nothing(tmp_path: Path) -> None:
    node = CertifiedNode(tmp_path, fast_path=True)
    files = node.issue("app")
    users = node.directory / "users"
    text = users.read_text()
    # The copy is still valid Base64.
    damaged = text.splitlines()[-1].replace(" MII", " AAAAMII")
    users.write_text(f"{text.replace('write:app/', 'read')}{damaged}\n")
    # A new name makes the node renew its own certificate, and so its TLS contexts.
    (node.directory / "names").write_text("db.example\n")
    node.reload()
    assert "certificate is damaged" in node.security.load_error
    assert node.connect(files, "db.example").status("PUT /key/app/x", None, "1") == 200


@pytest.mark.medium
def test_log_says_why_an_unknown_certificate_is_refused(tmp_path: Path) -> None:
    node = CertifiedNode(tmp_path, fast_path=True)
    context = for_clients((node.directory / "ca.pem").read_bytes())
    context.load_cert_chain(*node.issue("app"))
    node.issue("other")
    remove_user(node.directory, "app")
    node.reload()
    served = node.security.current.certificates.http
    layer = wrap_in_tls(node.site, lambda: served, node.clock).buildProtocol(None)
    assert layer is not None
    with capturedLogs() as events:
        assert Link(layer, context, "localhost", node.clock).status("GET /nodes") == 401
    [message] = map(formatEvent, events)
    assert "unknown or removed client certificate" in message
