"""Real nodes of ``hraftd-etcd`` without TLS, whose users are managed through JSON."""

import json
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from typing import TYPE_CHECKING, Any

from tests.etcd_api import b64
from tests.integration.etcd_command import READY, until_logged
from tests.tools.processes import DEADLINE, until

if TYPE_CHECKING:
    from tests.integration.etcd_command import EtcdCommandCluster


def send(
    port: int, path: str, fields: object = None, token: str | None = None
) -> tuple[int, Any]:
    """Return a response's status and JSON; the status is 0 if there is no response."""
    headers = {} if token is None else {"Authorization": token}
    with (
        closing(HTTPConnection("localhost", port, timeout=DEADLINE)) as connection,
        suppress(OSError, HTTPException),
    ):
        method, body = ("GET", None) if fields is None else ("POST", json.dumps(fields))
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, json.load(response)
    return 0, {}


def log_in(port: int, name: str, password: str | None = None) -> str:
    """Return a token. Unless it is given, a user's password is the name."""
    fields = {"name": name, "password": password or name}
    return until(
        lambda: send(port, "/v3/auth/authenticate", fields)[1].get("token"), "a login"
    )


def enabling(name: str, prefix: str) -> list[tuple[str, dict[str, object]]]:
    """Return the calls that add root and a user of a prefix, and enable them."""
    keys = {"key": b64(prefix), "range_end": b64(prefix[:-1] + "0")}
    return [
        ("auth/user/add", {"name": "root", "password": "root"}),
        ("auth/user/grant", {"user": "root", "role": "root"}),
        ("auth/user/add", {"name": name, "password": name}),
        ("auth/role/add", {"name": name}),
        ("auth/role/grant", {"name": name, "perm": {"permType": "READWRITE", **keys}}),
        ("auth/user/grant", {"user": name, "role": name}),
        ("auth/enable", {}),
    ]


class Members:
    """The nodes ``a``, ``b`` and ``c``, once all are voters."""

    def __init__(self, cluster: EtcdCommandCluster, **variables_of_c: str) -> None:
        self.ports = cluster.client
        self.programs = {it: cluster.start(it, scheme="http") for it in "ab"}
        self.programs["c"] = cluster.start("c", scheme="http", **variables_of_c)
        until_logged(READY, *self.programs.values())
        #: Root's token, once authentication is enabled.
        self.root: str | None = None
        #: The node that gets the calls.
        self.port = self.ports["a"]

    def call(self, method: str, **fields: object) -> Any:
        """Make a call as root, and repeat it during an election."""

        def answered() -> tuple[int, Any] | None:
            status, content = send(self.port, f"/v3/{method}", fields, self.root)
            return None if status in (0, 503, 504) else (status, content)

        status, content = until(answered, method)
        assert status == 200 or "already exists" in content["message"], content
        return content

    def enable(self, name: str, prefix: str) -> None:
        for method, fields in enabling(name, prefix):
            self.call(method, **fields)
        self.root = log_in(self.port, "root")

    def leader(self) -> str:
        def find() -> dict[str, str] | None:
            return send(self.port, "/status", None, self.root)[1].get("leader")

        return until(find, "a leader")["id"]

    def kill_leader(self) -> str:
        name = self.leader()
        self.programs[name].kill()
        self.port = next(self.ports[it] for it in self.programs if it != name)
        return name
