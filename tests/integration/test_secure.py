"""A secure cluster in production: hardened, monitored, with its own authority."""

import ctypes
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import time
from base64 import b64encode
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any
from urllib.request import (
    HTTPBasicAuthHandler,
    HTTPPasswordMgrWithDefaultRealm,
    HTTPSHandler,
    build_opener,
)

import pytest

from hraftd.client.blocking import Client
from hraftd.node.web.access.login_throttle import FIRST
from hraftd.security.contexts import NODE_NAME, for_clients
from tests.cli import real
from tests.integration.secure import ATTENTIVE, run
from tests.security.authority import Authority
from tests.tools.nodes import ended_with_one_line, leader_among, write
from tests.tools.processes import DEADLINE, until
from tests.tools.users import add_user, remove_user

if TYPE_CHECKING:
    import ssl
    from collections.abc import Iterator, Sequence

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = [pytest.mark.release, pytest.mark.usefixtures("as_tls_admin")]

ISSUING = Authority("issuing", by=Authority())

#: From Linux 6.3: forbids memory that is both writable and executable, as the systemd
#: unit in conf/ does.
_PR_SET_MDWE, _REFUSE_EXEC_GAIN = 65, 1


def refuse_executable_memory() -> None:
    """Forbid such memory for this process and any program that it executes."""
    if ctypes.CDLL(None).prctl(_PR_SET_MDWE, _REFUSE_EXEC_GAIN, 0, 0, 0):
        raise OSError("the kernel knows nothing of that")


def can_refuse() -> bool:
    try:
        subprocess.run(["true"], preexec_fn=refuse_executable_memory, check=True)
    except subprocess.SubprocessError:
        return False
    return True


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="needs Linux")
@pytest.mark.parametrize("is_own", [False, True])
def test_secure_nodes_run_without_writable_executable_memory(
    processes: ProcessCluster, secure_directory: Path, is_own: bool
) -> None:
    """
    It does not matter whether hraftd or the operator issued the certificates.

    ``ca.pem`` may be an intermediate authority.
    """
    popen = {"preexec_fn": refuse_executable_memory} if can_refuse() else {}
    nodes: list[NodeProcess] = []
    for number in range(2):
        directory = secure_directory.with_name(f"secure{number}")
        shutil.copytree(secure_directory, directory)
        if is_own:
            (directory / "ca.key").unlink()
            (directory / "ca.pem").write_bytes(ISSUING.pem)
            (directory / "node.pem").touch(0o600)
            between = Authority("between", by=ISSUING)
            pem = between.issue(is_rsa=number == 1) + between.pem
            (directory / "node.pem").write_bytes(pem)
        nodes.append(
            processes.prepare(
                f"node{number}",
                join=[node.http for node in nodes],
                options=("--secure", str(directory)),
                popen=popen,
            )
        )
    for node in nodes:
        node.launch()
    with Client(
        [node.http for node in nodes], secure=directory, timeout=DEADLINE
    ) as client:
        until(
            lambda: (
                [member["suffrage"] for member in client.status()["members"]]
                == ["voter", "voter"]
            ),
            "both are members",
        )
        # Both have to store this.
        client.set("a", "b")
    for node in nodes:
        assert "Traceback" not in node.log


def test_unusable_security_directory_prevents_startup(
    processes: ProcessCluster, secure_directory: Path
) -> None:
    """The node prints one line and exits with status 1."""
    (secure_directory / "ca.key").chmod(0o644)
    node = processes.prepare("node0", options=("--secure", str(secure_directory)))
    node.launch()
    assert ended_with_one_line(node) == (
        f"--secure {secure_directory}: {secure_directory / 'ca.key'} "
        f"is accessible to other users; run: chmod o= {secure_directory / 'ca.key'}"
    )


def test_secure_node_refuses_to_restart_without_the_secure_option(
    processes: ProcessCluster, secure_directory: Path
) -> None:
    """Forgetting the option gives an error, not a node that is open to everyone."""
    node = processes.prepare("node0")
    node.environment = {"HRAFTD_SECURE": str(secure_directory)}
    node.start().stop()
    node.environment, before = {"HRAFTD_SECURE": ""}, node.log
    node.launch()
    assert "belongs to a secure node; start it" in ended_with_one_line(node, before)
    node.options = ["--insecure"]
    node.start()


def raw(node: NodeProcess, request: bytes, context: ssl.SSLContext | None) -> bytes:
    """Send these bytes, with TLS or without; return all that comes back."""
    answer = b""
    with socket.create_connection(("127.0.0.1", node.http_port), 10) as connection:
        stream: Any = connection
        if context is not None:
            stream = context.wrap_socket(connection, server_hostname=NODE_NAME)
        with suppress(OSError):
            stream.sendall(request)
            while part := stream.recv(65536):
                answer += part
        stream.close()
    return answer


def requests(passwords: Sequence[str]) -> Iterator[bytes]:
    """Yield many kinds of requests, with each encoding of each password."""
    lines = (
        *("GET /status", "GET /key/app/x", "GET /key/other", "GET /key?prefix=app/"),
        *(
            "GET /backup",
            "GET /no/such/path",
            "GET /watch?prefix=other",
            "GET /metrics",
        ),
        *(
            "DELETE /key/app/x",
            "POST /snapshot",
            "POST /leader",
            "GET /key/a%ff",
            "X y",
        ),
    )
    for number, password in enumerate(passwords):
        for name in ("app", "admin", "no\xffbody"):
            pair = f"{name}:{password}"
            basic = b64encode(pair.encode("latin-1")).decode()
            for value in (
                *(f"Basic {basic}", f"Basic {basic[:-3]}", f"Basic {pair}", pair),
                *(f"Bearer {password}", f"bearer {password}x", f"Digest {basic}"),
            ):
                number += 1
                line = lines[number % len(lines)]
                query = "&" if "?" in line else "?"
                if number % 5 == 0:
                    line += f"{query}password={password}"
                head = (
                    f"{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n"
                    f"Authorization: {value}\r\n"
                )
                yield f"{head}\r\n".encode("latin-1")
                if number % 7 == 0:
                    # Useless bodies, and a header that is too long.
                    yield f'{head}Content-Length: 9\r\n\r\n{{"a": "b"'.encode("latin-1")
                    yield f"{head}X-Long: {password * 2000}\r\n\r\n".encode("latin-1")


def test_clients_can_authenticate_after_a_401_challenge(
    processes: ProcessCluster, secure_directory: Path
) -> None:
    """They send their password only after the node has asked for it."""
    ca = secure_directory / "ca.pem"
    password = add_user(secure_directory, "app", ["read"])
    assert password is not None
    node = processes.cluster(1, options=("--secure", str(secure_directory)))[0]
    leader_among([node])
    url = f"https://{node.http}/key"
    known = HTTPPasswordMgrWithDefaultRealm()
    known.add_password(None, url, "app", password)
    context = for_clients(ca.read_bytes())
    opener = build_opener(HTTPSHandler(context=context), HTTPBasicAuthHandler(known))
    with opener.open(url, timeout=DEADLINE) as answer:
        body = answer.read().decode()
    for line in (
        f"curl -sS --anyauth --cacert {ca} -u app:{password} {url}",
        f"wget -qO- --ca-certificate {ca} --user app --password {password} {url}",
    ):
        if shutil.which(line.split()[0]) is not None:
            done = real.run_line(line.split())
            assert (done.stdout, done.stderr) == (body, "")


def test_user_removal_takes_effect_even_if_a_certificate_file_is_broken(
    processes: ProcessCluster, secure_directory: Path
) -> None:
    """
    Nodes load a new ``users`` file whatever is wrong with the certificates, but never a
    partial one. The status shows which nodes are out of date.
    """
    password = add_user(secure_directory, "app", ["read:shops/berlin/"])
    other = secure_directory.with_name("other")
    shutil.copytree(secure_directory, other)
    first = processes.prepare("node0", prefix=ATTENTIVE)
    second = processes.prepare("node1", prefix=ATTENTIVE, join=[first.http])
    for node, directory in ((first, secure_directory), (second, other)):
        node.options = ("--secure", str(directory))
        node.start()
    until(second.is_voter, "both are members")
    head = f"GET /status HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {password}\r\n"
    request = f"{head}Connection: close\r\n\r\n".encode()
    context = for_clients((secure_directory / "ca.pem").read_bytes())
    assert b" 200 OK" in raw(first, request, context)

    (secure_directory / "ca.key").unlink()
    remove_user(secure_directory, "app")
    users = other / "users"
    users.write_text(users.read_text().removesuffix("lin/\n"))
    until(lambda: b" 401 " in raw(first, request, context), "the user is gone")
    status = until(
        lambda: (
            "node1: some files in"
            in (text := run("status", "--endpoint", first.http, *first.options))
            and text
        ),
        "the other one has seen the file",
    )
    assert "ca.key is missing" in status
    assert "node0 and node1 have different users" in status
    assert b"\nhraftd_security_outdated 1" in second.ask("GET", "/metrics").body
    assert b" 200 OK" in raw(second, request, context)


@pytest.mark.skipif(
    shutil.which("setpriv") is None or os.geteuid() != 0, reason="needs root on Linux"
)
def test_unreadable_users_file_is_reported(
    processes: ProcessCluster, secure_directory: Path
) -> None:
    """``rsync -a`` can cause this, as it preserves the file's owner."""
    obeying = ("setpriv", "--bounding-set=-dac_override,-dac_read_search")
    options = ("--secure", str(secure_directory))
    node = processes.start("node0", options=options, prefix=(*obeying, *ATTENTIVE))
    os.chown(secure_directory / "users", 12, 34)
    reason = f"cannot read {secure_directory / 'users'}: Permission denied"
    until(lambda: reason in node.log, "it has seen the file")
    assert reason in run("status", "--endpoint", node.http, *options)
    assert b"\nhraftd_security_outdated 1" in node.ask("GET", "/metrics").body


def test_idempotency_keys_are_per_user_and_the_audit_log_names_each_user(
    processes: ProcessCluster, secure_directory: Path
) -> None:
    options = ("--secure", str(secure_directory), "--audit-log", "audit")
    passwords = {
        name: add_user(secure_directory, name, [f"write:{name}/"])
        for name in ("red", "blue")
    }
    node = processes.start("node0", options=options)
    until(node.leads, "it leads")
    context = for_clients((secure_directory / "ca.pem").read_bytes())

    def ask(line: str, name: str | None) -> int:
        head = (
            f"{line} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 1\r\n"
        )
        head += f"Authorization: Bearer {passwords.get(name, 'wrong')}\r\n"
        request = f"{head}Idempotency-Key: deploy-42\r\n\r\n1".encode()
        return int(raw(node, request, context).split()[1])

    expected = []
    for line, name, status, key in (
        ("PUT /key/red/x", "red", 200, "red/x"),
        ("PUT /key/blue/x", "blue", 200, "blue/x"),
        ("PUT /key/red/x", "blue", 403, "red/x"),
        ("DELETE /key/blue/x", "blue", 422, "blue/x"),
        # Unlike the ordinary log, the audit log records every one of them.
        *[("DELETE /nodes/node0", "red", 403, None)] * 50,
        *[("GET /key", None, 401, None)] * FIRST,
        *[("GET /key", None, 429, None)] * 5,
    ):
        assert ask(line, name) == status
        expected.append((name, [key] if key else None, status))
    node.stop()
    lines = [json.loads(line) for line in (node.directory / "audit").open()]
    assert [(each["user"], each["keys"], each["status"]) for each in lines] == expected


def test_joining_node_reports_why_it_was_refused(
    processes: ProcessCluster, secure_directory: Path, tmp_path: Path
) -> None:
    outdated = shutil.copytree(secure_directory, tmp_path / "outdated")
    (outdated / "admin.password").write_text("the-password-of-last-year\n")
    first = processes.prepare("node0", options=("--secure", str(secure_directory)))
    first.launch()
    for name, options, reason in (
        ("node1", ("--secure", str(outdated)), "admin.password, which may be outdated"),
        ("node2", (), "the cluster is secure; start this node with --secure"),
    ):
        node = processes.prepare(name, join=[first.http], options=options)
        node.launch()
        until(lambda node=node, reason=reason: reason in node.log, reason)
        assert "is not from hraftd" not in node.log


def test_security_warnings_appear_in_the_status_and_the_log(
    processes: ProcessCluster, secure_directory: Path
) -> None:
    """The log repeats them daily. A new cluster refuses to start with some."""
    guessable = "admin.password contains a weak password"
    secure = ("--secure", str(secure_directory))
    node = processes.prepare("node0", options=secure, prefix=ATTENTIVE)
    password = secure_directory / "admin.password"
    long = password.read_text()
    password.write_text("admin\n")
    node.launch()
    assert guessable in ended_with_one_line(node)
    password.write_text(long)
    node.start()
    node.stop()
    password.write_text("admin\n")
    node.start()
    assert guessable in run("status", "--endpoint", node.http, *node.options)
    head = "GET /key HTTP/1.1\r\nHost: x\r\nConnection: close\r\n"
    guess = f"{head}Authorization: Bearer wrong\r\n\r\n".encode()
    context = for_clients((secure_directory / "ca.pem").read_bytes())
    until(lambda: b" 429 " in raw(node, guess, context), "nobody can guess quickly")
    node.stop()
    node.options = ("--insecure", "--haddr", f"0.0.0.0:{node.http_port}")
    node.options += ("--hadv", node.http)
    node.start()
    reachable = "anyone who can reach the HTTP port over the network has full access"
    assert reachable in run("status", "--endpoint", node.http)
    for reason in guessable, reachable:
        until(lambda reason=reason: node.log.count(reason) > 2, "it repeats that")


def test_passwords_and_private_keys_never_leak(
    processes: ProcessCluster, secure_directory: Path
) -> None:
    """They stay in the security directory, whatever happens to a node."""
    password = add_user(secure_directory, "app", ["write:app/", "read:config/"])
    assert password is not None
    options = ("--secure", str(secure_directory), "--log-level", "debug")
    nodes = processes.cluster(
        3,
        options=(*options, "--on-follower", "forward", "--audit-log", "audit"),
        prefix=ATTENTIVE,
    )
    context = for_clients((secure_directory / "ca.pem").read_bytes())
    admin = (secure_directory / "admin.password").read_text().strip()
    passwords = [admin, password, "hraftd_" + "wrong" * 6]
    said = b""
    for number, request in enumerate(requests(passwords)):
        said += raw(nodes[number % 3], request, context)
    for request in (*requests([admin]), b"\x16\x03\x01" + admin.encode()):
        said += raw(nodes[0], request, None)
    assert b" 200 OK" in said
    assert b" 401 " in said
    assert b" 403 " in said

    # A file with passwords where they do not belong, and then one without the user.
    users = (secure_directory / "users").read_text()
    for wrong in (f"app:{password}", f"app {password} read"):
        (secure_directory / "users").write_text(f"{users}{wrong}\n")
        before = len(nodes[0].log)
        until(
            lambda before=before: "could not be loaded" in nodes[0].log[before:],
            "the node has seen it",
        )
    (secure_directory / "users").write_text("# nobody\n")
    head = f"GET /status HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {password}\r\n"
    request = f"{head}Connection: close\r\n\r\n".encode()
    for node in nodes:
        until(lambda n=node: b" 401 " in raw(n, request, context), "the user is gone")

    leader_among(nodes)
    assert write(nodes, a="b").status == 200
    for path in ("/status", "/nodes", "/metrics", "/backup", "/openapi.json", "/key"):
        answer = nodes[0].ask("GET", path)
        assert answer.status == 200
        said += answer.body
    for node in nodes:
        if (process := Path(f"/proc/{node.pid}")).exists():
            said += (process / "cmdline").read_bytes() + (
                process / "environ"
            ).read_bytes()
        node.stop()
        said += node.log_file.read_bytes() + (node.directory / "audit").read_bytes()
        for file in node.data_dir.iterdir():
            said += file.read_bytes()
    assert b"Traceback" not in said
    secrets = [secret.removeprefix("hraftd_").encode() for secret in passwords]
    secrets += [
        b64encode(f"{name}:{secret}".encode())[:-4]
        for secret in passwords
        for name in ("app", "admin")
    ]
    secrets += (secure_directory / "ca.key").read_bytes().splitlines()[1:-1]
    for secret in secrets:
        at = said.find(secret)
        assert at < 0, said[max(0, at - 200) : at + 100]


def test_first_tls_request_is_not_held_up_by_a_delayed_ack(
    processes: ProcessCluster, secure_directory: Path
) -> None:
    """That would affect a client that uses Nagle's algorithm."""
    node = processes.start("node0", options=("--secure", str(secure_directory)))
    context = for_clients((secure_directory / "ca.pem").read_bytes())
    request = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"
    times = []
    for _ in range(21):
        with socket.create_connection(("127.0.0.1", node.http_port), 10) as connection:
            stream = context.wrap_socket(connection, server_hostname=NODE_NAME)
            began = time.perf_counter()
            stream.sendall(request)
            assert stream.recv(1)
            times.append(time.perf_counter() - began)
    # With a delayed ACK, most would take 40 ms.
    assert median(times) < 0.035


def test_client_that_never_reads_does_not_fill_the_nodes_memory(
    processes: ProcessCluster, secure_directory: Path
) -> None:
    node = processes.start("node0", options=("--secure", str(secure_directory)))
    until(node.leads, "it leads")
    assert node.set(large="x" * 1_000_000).status == 200
    context = for_clients((secure_directory / "ca.pem").read_bytes())
    admin = (secure_directory / "admin.password").read_text().strip()
    request = (
        f"GET /key/large HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {admin}\r\n\r\n"
    ).encode()

    def memory() -> float:
        found = re.search(rb"^process_resident_memory_bytes (\S+)", figures(), re.M)
        if found is None:
            pytest.skip("the system does not tell how much memory a process has")
        return float(found[1])

    def figures() -> bytes:
        return node.ask("GET", "/metrics").body

    with socket.create_connection(("127.0.0.1", node.http_port), 10) as connection:
        stream = context.wrap_socket(connection, server_hostname=NODE_NAME)
        before = memory()
        stream.settimeout(0.5)
        with suppress(TimeoutError):
            for _ in range(500):
                stream.sendall(request)
        assert memory() - before < 50_000_000
        stream.settimeout(30)
        received = 0
        while received < 20_000_000:
            received += len(stream.recv(1 << 20))
