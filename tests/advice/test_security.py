"""Advice about certificates, and about the change to secure mode."""

import os
import shutil
import tempfile
from itertools import product
from typing import TYPE_CHECKING

import pytest

from hraftd.cli.client.authorities import missed_steps
from hraftd.cli.client.members import _Member, _member_warnings
from hraftd.node.status import ListedMember, NodeStatus
from hraftd.security import certificates
from hraftd.security.directory import make_directory
from tests.security.authority import Authority

if TYPE_CHECKING:
    from pathlib import Path

    from tests.advice.hosts import Host, Hosts

pytestmark = pytest.mark.slow


@pytest.fixture
def secure(hosts: Hosts) -> Path:
    """Create the security directory that all nodes and the operator share."""
    directory = hosts.directory / "secure"
    make_directory(directory)
    hosts.log_in(directory)
    return directory


def write(file: Path, content: bytes) -> None:
    file.touch(0o600)
    file.write_bytes(content)


def until_no_weakness(hosts: Hosts, *nodes: Host) -> None:
    hosts.until(
        lambda: all(node.status().get("weaknesses") == [] for node in nodes),
        "no node reports a weakness",
    )
    hosts.until_healthy(*nodes)


@pytest.mark.parametrize("name", ["node.pem", "http.pem"])
def test_replace_a_certificate_that_expires_soon(
    hosts: Hosts, secure: Path, name: str
) -> None:
    authority = Authority()
    (secure / "ca.key").unlink()
    write(secure / "ca.pem", authority.pem)
    write(secure / "node.pem", authority.issue())
    write(secure / name, authority.issue(days=5))
    hosts.log_in(secure)
    nodes = hosts.cluster("ab", options=("--secure", str(secure)))
    nodes[0].logs("expires in 5 days; replace it")
    write(secure / name, authority.issue())
    nodes[0].logs("loaded new certificates")
    until_no_weakness(hosts, *nodes)


def test_replace_an_authority_that_expires_soon(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    secure = hosts.directory / "secure"
    with monkeypatch.context() as patch:
        patch.setattr(certificates, "_AUTHORITY_DAYS", 5)
        make_directory(secure)
    hosts.log_in(secure)
    nodes = hosts.cluster("ab", options=("--secure", str(secure)))
    nodes[0].logs("expires in 5 days; replace it")
    new = hosts.directory / "new"
    make_directory(new)
    old_pem, new_pem = (each.joinpath("ca.pem").read_bytes() for each in (secure, new))
    for name, content in (
        ("ca.pem", old_pem + new_pem),
        ("ca.key", (new / "ca.key").read_bytes()),
        ("ca.pem", new_pem),
    ):
        for node in nodes:
            node.log.clear()
        write(secure / name, content)
        hosts.log_in(secure)
        for node in nodes:
            node.logs("loaded new certificates")
        hosts.write(nodes[-1], step=name)
    for node in nodes:
        hosts.write(node.start(), step="restart")
    until_no_weakness(hosts, *nodes)


def status_warnings(*nodes: Host) -> list[str]:
    return _member_warnings(
        [
            _Member(ListedMember(node.id), NodeStatus.parse(node.status()))
            for node in nodes
        ]
    )


def test_copy_the_file_to_a_node_that_missed_a_step_in_replacing_the_authority(
    hosts: Hosts, secure: Path
) -> None:
    copy = shutil.copytree(secure, hosts.directory / "copy")
    [a] = hosts.cluster("a", options=("--secure", str(secure)))
    b = hosts.new("b", a, options=("--secure", str(copy))).start()
    hosts.until_members(a, b)
    assert status_warnings(a, b) == []
    new = hosts.directory / "new"
    make_directory(new)
    old_pem, new_pem = (each.joinpath("ca.pem").read_bytes() for each in (secure, new))
    new_key = (new / "ca.key").read_bytes()

    def load(node: Host, file: Path, content: bytes) -> None:
        node.log.clear()
        write(file, content)
        node.logs("loaded new certificates")
        hosts.log_in(secure)

    # Neither the order of the authorities nor the line endings matter.
    for name, for_a, for_b in (
        ("ca.pem", old_pem + new_pem, (new_pem + old_pem).replace(b"\n", b"\r\n")),
        ("ca.key", new_key, new_key),
        ("ca.pem", new_pem, new_pem),
    ):
        load(a, secure / name, for_a)
        [warning] = status_warnings(a, b)
        assert warning.endswith(f"copy the latest {name} to every node")
        load(b, copy / name, for_b)
        assert status_warnings(a, b) == []
    hosts.until_healthy(a, b)


def test_copy_the_file_if_every_node_missed_a_step_in_replacing_the_authority(
    hosts: Hosts, secure: Path
) -> None:
    own = shutil.copytree(secure, hosts.directory / "own")
    [node] = hosts.cluster("a", options=("--secure", str(secure)))
    make_directory(new := hosts.directory / "new")
    old_pem, new_pem = (each.joinpath("ca.pem").read_bytes() for each in (secure, new))

    def warnings() -> list[str]:
        return [*missed_steps(str(own), [NodeStatus.parse(node.status())])]

    for name, content in (
        ("ca.pem", old_pem + new_pem),
        ("ca.key", (new / "ca.key").read_bytes()),
    ):
        assert warnings() == []
        write(own / name, content)
        [warning] = warnings()
        assert f"copy the latest {name} to every node" in warning
        node.log.clear()
        write(secure / name, content)
        node.logs("loaded new certificates")
        hosts.log_in(secure)
    assert warnings() == []
    # A client's copy may trust fewer authorities.
    (own / "ca.key").unlink()
    write(own / "ca.pem", new_pem)
    assert warnings() == []


def test_nodes_may_have_certificates_from_two_authorities_of_your_own(
    hosts: Hosts, secure: Path
) -> None:
    one, other = Authority("one"), Authority("other")
    (secure / "ca.key").unlink()
    write(secure / "ca.pem", one.pem + other.pem)
    write(secure / "node.pem", one.issue())
    copy = shutil.copytree(secure, hosts.directory / "copy")
    write(copy / "node.pem", other.issue())
    hosts.log_in(secure)
    [a] = hosts.cluster("a", options=("--secure", str(secure)))
    b = hosts.new("b", a, options=("--secure", str(copy))).start()
    hosts.until_members(a, b)
    assert status_warnings(a, b) == []


def test_create_a_new_directory_once_the_authority_has_expired(
    hosts: Hosts, secure: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy = shutil.copytree(secure, hosts.directory / "copy")
    [a] = hosts.cluster("a", options=("--secure", str(secure)))
    b = hosts.new("b", a, options=("--secure", str(copy))).start()
    hosts.until_members(a, b)
    with monkeypatch.context() as patch:
        patch.setattr(certificates, "_AUTHORITY_DAYS", -1)
        expired_pem, key = certificates.new_authority()
    for node, directory in (a, secure), (b, copy):
        write(directory / "ca.pem", expired_pem)
        write(directory / "ca.key", key)
        node.start().refuses("and copy only its ca.pem and ca.key to every node")
    new = hosts.directory / "new"
    make_directory(new)
    for directory, name in product((secure, copy), ("ca.pem", "ca.key")):
        shutil.copy(new / name, directory)
    hosts.log_in(secure)
    until_no_weakness(hosts, a.start(), b.start())


@pytest.mark.parametrize("name", ["ca.pem", "ca.key"])
def test_copy_a_missing_file_from_another_node(
    hosts: Hosts, secure: Path, name: str
) -> None:
    [first] = hosts.cluster("a", options=("--secure", str(secure)))
    copy = shutil.copytree(secure, hosts.directory / "copy")
    (copy / name).unlink()
    node = hosts.new("b", first, options=("--secure", str(copy))).start()
    node.refuses("if the cluster already exists, copy the file from another node")
    shutil.copy(secure / name, copy)
    hosts.until_healthy(first, node.start())


def test_node_with_a_security_directory_of_its_own(hosts: Hosts, secure: Path) -> None:
    [first] = hosts.cluster("a", options=("--secure", str(secure)))
    own = hosts.directory / "own"
    own.mkdir(mode=0o700)
    node = hosts.new("b", first, options=("--secure", str(own))).start()
    node.refuses("if the cluster already exists, copy them from another node")
    make_directory(own)
    node.start().logs("--secure and a copy of the cluster's security directory")
    shutil.copytree(secure, own, dirs_exist_ok=True)
    hosts.until_healthy(first, node.start())


def test_remove_a_secure_voter_that_has_lost_its_data(
    hosts: Hosts, secure: Path
) -> None:
    first, second, last = hosts.cluster(options=("--secure", str(secure)))
    advice = last.empty().start().logs("Remove the old member first")
    assert advice.endswith(f": hraftd remove --secure DIR --endpoint {first.http} c")
    assert "http://" not in advice
    hosts.change(first, "DELETE", "/nodes/c")
    hosts.until_healthy(first, second, last)


def test_set_tmpdir(
    hosts: Hosts, secure: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Only Linux has files in memory.
    monkeypatch.delattr(os, "memfd_create", raising=False)
    monkeypatch.setattr(tempfile, "tempdir", str(hosts.directory / "missing"))
    node = hosts.new("a", options=("--secure", str(secure))).start()
    node.refuses("set TMPDIR to a writable directory")
    monkeypatch.setenv("TMPDIR", str(hosts.directory))
    # A new process reads the variable again.
    monkeypatch.setattr(tempfile, "tempdir", None)
    hosts.write(node.start(), kept="1")
    hosts.until_healthy(node)


def test_use_secure_to_require_a_password(hosts: Hosts) -> None:
    a, b = hosts.cluster("ab")
    a.logs("use --secure to require a password")
    secure = hosts.directory / "secure"
    make_directory(secure)
    a.options = "--secure", str(secure)
    a.start().logs("if it is running without --secure, restart it with that option")
    b.logs("uses TLS; start this node with --secure too")
    b.options = a.options
    hosts.log_in(secure)
    until_no_weakness(hosts, a, b.start())


@pytest.mark.parametrize("remedy", ["insecure", "secure"])
def test_secure_node_that_joins_a_plain_cluster(hosts: Hosts, remedy: str) -> None:
    [a] = hosts.cluster("a")
    secure = hosts.directory / "secure"
    make_directory(secure)
    b = hosts.new("b", a, options=("--secure", str(secure))).start()
    if remedy == "insecure":
        b.logs("replace --secure with --insecure on this node")
        b.options = ("--insecure",)
        b.start()
    else:
        b.logs("start the other nodes with --secure too")
        a.options = b.options
        a.start()
        hosts.log_in(secure)
    hosts.until_healthy(a, b)


def test_finish_the_change_to_secure_mode(hosts: Hosts) -> None:
    a, b = hosts.cluster("ab")
    secure = hosts.directory / "secure"
    make_directory(secure)
    a.options = "--secure", str(secure), "--insecure-too"
    a.start().logs("has not enabled it; start that node with --secure")
    b.options = a.options[:2]
    hosts.log_in(secure)
    hosts.until_healthy(a, b.start())
    a.logs("remove this option once all clients and nodes use TLS")
    a.options = b.options
    until_no_weakness(hosts, a.start(), b)


def test_copy_a_missing_password_from_another_node(hosts: Hosts, secure: Path) -> None:
    [first] = hosts.cluster("a", options=("--secure", str(secure)))
    copy = shutil.copytree(secure, hosts.directory / "copy")
    (copy / "admin.password").write_text("")
    node = hosts.new("b", first, options=("--secure", str(copy))).start()
    node.refuses("copy it from another node")
    shutil.copy(secure / "admin.password", copy)
    hosts.until_healthy(first, node.start())


def test_allow_an_origin(hosts: Hosts) -> None:
    [node] = hosts.cluster("a")
    origin = "https://app.test"
    refusal = node.ask("POST", "/key", {"page": "1"}, Origin=origin)
    assert f"{origin}, pass it to the nodes with --allow-origin" in refusal["error"]
    node.options = "--allow-origin", origin
    hosts.until_healthy(node.start())
    assert "index" in node.ask("POST", "/key", {"page": "1"}, Origin=origin)
