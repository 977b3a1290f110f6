"""Secure clusters, and clients that speak TLS wherever a node does."""

import socket
import ssl
import sys
from http.client import HTTPConnection
from typing import TYPE_CHECKING, Any

import pytest

from hraftd.client import OutcomeUnknown, Refused
from hraftd.client.blocking import Client
from hraftd.security.access import for_administrator
from hraftd.security.contexts import NODE_NAME, for_clients
from hraftd.security.directory import make_directory
from tests.cli import real
from tests.tools import nodes
from tests.tools.processes import DEADLINE, until

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.nodes import NodeProcess

#: Runs a node that polls its security directory and repeats its warnings five times a
#: second, instead of every few seconds and once a day.
ATTENTIVE = (
    sys.executable,
    "-c",
    "import sys; from hraftd.node import secure_setup; secure_setup._DAY = 0.2; "
    "from hraftd.security import credentials; credentials.POLL_SECONDS = 0.2; "
    "from hraftd.__main__ import main; del sys.argv[0]; main()",
)


def shown(node: NodeProcess, name: str, authorities: bytes) -> int:
    """Return the serial number of the certificate served for a host name."""
    context = for_clients(authorities)
    with (
        socket.create_connection(("127.0.0.1", node.http_port), DEADLINE) as connection,
        context.wrap_socket(connection, server_hostname=name) as stream,
    ):
        certificate = stream.getpeercert()
    assert certificate is not None
    return int(certificate["serialNumber"], 16)


def status_of(node: NodeProcess, ca: Path, user: str, key: str) -> int:
    """Return the HTTP status that a user gets when setting a key."""

    def answer(client: Client) -> int | None:
        try:
            client.set(key, "x")
        except Refused as error:
            # After several wrong passwords the status is 429.
            return 401 if error.status == 429 else error.status
        except OutcomeUnknown:
            # On a busy machine the first request may time out.
            return None
        return 200

    with Client(node.http, ca=ca, user=user) as client:
        return int(until(lambda: answer(client), "an answer"))


def run(*arguments: str) -> str:
    done = real.run(*arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture
def secure_directory(tmp_path: Path) -> Path:
    """Return a directory like the one that ``hraftd secure`` creates."""
    path = tmp_path / "secure"
    make_directory(path)
    return path


@pytest.fixture
def as_tls_admin(secure_directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """
    Make the test clients act as the administrator of a secure cluster.

    They fall back to plain HTTP without a password if a node does not speak TLS.
    """
    latest = for_administrator(secure_directory)

    class Either(HTTPConnection):
        def connect(self) -> None:
            super().connect()
            try:
                (context, _), *_ = latest().ways
                self.sock: Any = context.wrap_socket(
                    self.sock, server_hostname=NODE_NAME
                )
            except ssl.SSLError as error:
                self.sock.close()
                if error.reason not in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST"):
                    raise ConnectionRefusedError(str(error)) from error
                super().connect()
            except OSError as error:
                # No request has been sent yet.
                self.sock.close()
                raise ConnectionRefusedError(str(error)) from error

        def request(
            self, method: str, url: str, body: Any = None, headers: Any = None, **_: Any
        ) -> None:
            if self.sock is None:
                self.connect()
            is_encrypted = isinstance(self.sock, ssl.SSLSocket)
            ours = {"Authorization": latest().authorization} if is_encrypted else {}
            super().request(method, url, body, {**(headers or {}), **ours})

    monkeypatch.setattr(nodes, "HTTPConnection", Either)
