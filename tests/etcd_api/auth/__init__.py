"""Tests of etcd's users and roles, and a node on which to try them."""

import json
from typing import TYPE_CHECKING, Any

from attrs import evolve
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.node.gateway.limits import Limits
from hraftd.node.web.context import Urls
from tests.etcd_api import b64
from tests.tools.sites import build_site
from tests.web import OneNode, received
from tests.web.secure import Connection, request

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.web import Answer

#: The lowest cost that bcrypt allows.
QUICK = evolve(DEFAULT_TUNING, bcrypt_cost=4)

#: Each user's password is the name followed by this.
SUFFIX = "-pw"


class ThreadClock(Clock):
    """A clock whose thread pool runs a function when the test lets time pass."""

    def __init__(self) -> None:
        super().__init__()
        self.thread_calls = 0

    def getThreadPool(self) -> ThreadClock:
        return self

    def callFromThread(self, function: Callable, *arguments: object) -> None:
        function(*arguments)

    def callInThreadWithCallback(
        self, on_result: Callable, function: Callable, *arguments: object
    ) -> None:
        def run() -> None:
            self.thread_calls += 1
            try:
                result = function(*arguments)
            except Exception:
                on_result(False, Failure())
            else:
                on_result(True, result)

        self.callLater(0.01, run)


class EtcdNode(OneNode):
    """A single node with etcd's flags."""

    def __init__(
        self,
        *,
        uses_common_names: bool = False,
        limits: Limits | None = None,
        **options: Any,
    ) -> None:
        super().__init__(ThreadClock(), QUICK, limits=limits or Limits())
        urls = Urls("http", "http", uses_common_names)
        self.site = build_site(
            self.gateway, self.server, self.clock, urls=urls, **options
        )
        #: The token that :meth:`manage` sends.
        self.root: str | None = None

    def open(
        self, line: str, body: str | bytes = "", *headers: str, user: str | None = None
    ) -> Connection:
        """Send a request, and give the node time for all that it can do at once."""
        connection = Connection(self)
        data = body.encode() if isinstance(body, str) else body
        length = [f"Content-Length: {len(data)}"] if data else []
        connection.send(request(line, user, "", *headers, *length) + data)
        self.clock.pump([0.025] * 8)
        return connection

    def ask(
        self, line: str, body: str | bytes = "", *headers: str, user: str | None = None
    ) -> Answer:
        connection = self.open(line, body, *headers, user=user)
        [answer] = received(connection.transport.value())
        connection.lose()
        return answer

    def call(self, token: str | None, method: str, **fields: object) -> Answer:
        headers = [] if token is None else [f"Authorization: {token}"]
        return self.ask(f"POST /v3/{method}", json.dumps(fields), *headers)

    def manage(self, method: str, **fields: object) -> Any:
        """Make a call under ``auth/`` as root, and check that it succeeds."""
        answer = self.call(self.root, f"auth/{method}", **fields)
        assert answer.code == 200, answer.body
        return answer.json

    def login(self, name: str) -> str:
        answer = self.call(None, "auth/authenticate", name=name, password=name + SUFFIX)
        assert answer.code == 200, answer.body
        return answer.json["token"]

    def add_user(self, name: str, *permissions: tuple[str, str, str]) -> None:
        """Add a user with a role of the same name, given each type, key and end."""
        self.manage("user/add", name=name, password=name + SUFFIX)
        self.manage("role/add", name=name)
        self.manage("user/grant", user=name, role=name)
        for access, key, end in permissions:
            granted = {"permType": access, "key": b64(key), "range_end": b64(end)}
            self.manage("role/grant", name=name, perm=granted)

    def enable(self) -> None:
        self.add_user("root")
        self.manage("enable")
        self.root = self.login("root")
