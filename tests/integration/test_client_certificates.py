"""A user's client certificate at real nodes, of this version and the previous one."""

import socket
import ssl
import sys
from contextlib import closing
from http.client import HTTPConnection
from typing import TYPE_CHECKING

import pytest

from hraftd.security.certificates import new_certificate
from hraftd.security.contexts import NODE_NAME, for_clients, for_outbound_peers
from hraftd.security.directory import read_directory
from tests.integration.releases import upgrade
from tests.integration.secure import status_of
from tests.tools.processes import DEADLINE, until
from tests.tools.users import add_certificate, add_user

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.nodes import ProcessCluster

pytestmark = pytest.mark.release


def connect(port: int, context: ssl.SSLContext) -> ssl.SSLSocket:
    with socket.create_connection(("127.0.0.1", port), DEADLINE) as connection:
        return context.wrap_socket(connection, server_hostname=NODE_NAME)


@pytest.mark.usefixtures("as_tls_admin")
def test_no_version_takes_a_users_certificate_for_a_nodes_or_an_administrators(
    processes: ProcessCluster, secure_directory: Path, released: Path, tmp_path: Path
) -> None:
    # The user even has the name by which nodes recognise each other.
    password = add_user(secure_directory, NODE_NAME, ["write"])
    files = tmp_path / "user.crt", tmp_path / "user.key"
    add_certificate(secure_directory, NODE_NAME, *files)
    contents = read_directory(secure_directory)
    ca_pem = contents["ca.pem"]
    of_user = for_clients(ca_pem)
    of_user.load_cert_chain(*files)
    node_pem = new_certificate(ca_pem, contents["ca.key"], []).pem
    of_node = for_outbound_peers(node_pem, ca_pem)
    for context in (of_user, of_node):
        # With TLS 1.3, a client learns of a rejection only after its handshake.
        context.maximum_version = ssl.TLSVersion.TLSv1_2
    node = processes.start(
        "node0",
        options=("--secure", str(secure_directory)),
        prefix=[sys.executable, str(released)],
    )

    def status(method: str, path: str) -> int:
        with closing(HTTPConnection("localhost")) as connection:
            connection.sock = connect(node.http_port, of_user)
            connection.request(method, path)
            return connection.getresponse().status

    def check(as_user: int, as_administrator: int) -> None:
        until(node.leads, "it leads")
        user = f"{NODE_NAME}:{password}"
        assert status_of(node, secure_directory / "ca.pem", user, "x") == 200
        connect(node.raft_port, of_node).close()
        with pytest.raises(ssl.SSLError, match="UNKNOWN_CA"):
            connect(node.raft_port, of_user)
        assert status("GET", "/key/x") == as_user
        assert status("POST", "/snapshot") == as_administrator

    check(as_user=200, as_administrator=403)
    upgrade(node)
    check(as_user=200, as_administrator=403)
