"""Two secure in-memory nodes with the same users; only one has the fast path."""

import re
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING

from twisted.internet.error import ConnectionLost
from twisted.internet.interfaces import ISSLTransport
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from zope.interface import directlyProvides, providedBy

from hraftd.security.users import Users, basic_authorization, user_line
from tests.tools.sites import build_site
from tests.web import OneNode, connect, received

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hraftd.node.web.connections.proxies import Network
    from tests.web import Answer

_DATE = re.compile(rb"\r\nDate: [^\r]*\r\n")

#: Each user's password is the user name followed by this suffix.
SECRET = "_password"


class Directory:
    """A fake security directory whose users the test can change."""

    def __init__(self, *, insecure_too: bool = False, **rights: str) -> None:
        self.insecure_too = insecure_too
        self.directory = Path("secure")
        self.load_error: list[str] = []
        self.suspended, self.is_file_outdated = frozenset(), False
        self._listeners: list[Callable[[], object]] = []
        self.change(**rights)

    def change(self, **rights: str) -> None:
        lines = [
            user_line(name, None if name == "anyone" else name + SECRET, each.split())
            for name, each in rights.items()
        ]
        self.use(Users.parse("\n".join([*lines, ""]), ["admin" + SECRET]))

    def use(self, users: Users) -> None:
        certificates = SimpleNamespace(
            seconds_left=800 * 86_400, trusted_cas="0123abcd", issuing_ca="0123abcd"
        )
        self.current = SimpleNamespace(
            users=users,
            certificates=certificates,
            file=SimpleNamespace(text="", is_marker=False),
        )
        for tell in self._listeners:
            tell()

    def follow_cluster(self, texts: tuple[str, str]) -> None:
        self.use(Users.parse(texts[0], ["admin" + SECRET], self.current.users))

    def on_change(self, tell: Callable[[], object]) -> None:
        self._listeners.append(tell)


class Connection:
    """A connection to one site, which uses TLS unless ``is_plain`` is set."""

    def __init__(self, node: OneNode, is_plain: bool = False) -> None:
        self.node = node
        self.channel, self.transport = connect(node.site)
        if not is_plain:
            directlyProvides(self.transport, ISSLTransport, providedBy(self.transport))

    def send(self, data: bytes) -> bytes:
        """Send bytes, and return what the node writes in response."""
        self.transport.clear()
        self.channel.dataReceived(data)
        self.node.clock.pump([0.025] * 5)
        return _DATE.sub(b"\r\nDate: now\r\n", self.transport.value())

    def lose(self) -> None:
        self.channel.connectionLost(Failure(ConnectionLost()))


class SecureNodes:
    """Two identical nodes, one with the fast path and one without."""

    def __init__(
        self,
        *,
        insecure_too: bool = False,
        allowed_origins: Sequence[str] = (),
        trusted_proxies: Iterable[Network] = (),
        **rights: str,
    ) -> None:
        self.directory = Directory(insecure_too=insecure_too, **rights)
        proxies = tuple(trusted_proxies)
        self.nodes = []
        for fast_path in (True, False):
            node = OneNode(Clock())
            node.site = build_site(
                node.gateway,
                node.server,
                node.clock,
                fast_path=fast_path,
                security=self.directory,
                allowed_origins=allowed_origins,
                trusted_proxies=proxies,
            )
            self.nodes.append(node)

    def connect(self, *, is_plain: bool = False) -> list[Connection]:
        return [Connection(node, is_plain) for node in self.nodes]

    def ask(
        self,
        line: str,
        user: str | None = None,
        body: str = "",
        *headers: str,
        is_plain: bool = False,
    ) -> Answer:
        """
        Send a request to both nodes, and return their identical response.

        :param user: ``NAME`` to use the correct password, or ``NAME:PASSWORD``.
        """
        data = request(line, user, body, *headers)
        fast, slow = self.connect(is_plain=is_plain)
        written = fast.send(data)
        assert written == slow.send(data)
        # The second time, the fast path has the headers and the response cached.
        if not fast.transport.disconnecting:
            again = fast.send(data)
            assert again == slow.send(data)
        fast.lose()
        slow.lose()
        [answer] = received(written)
        return answer


def request(line: str, user: str | None = None, body: str = "", *headers: str) -> bytes:
    lines = [f"{line} HTTP/1.1", "Host: localhost:11000", *headers]
    if user is not None:
        pair = user if ":" in user else f"{user}:{user}{SECRET}"
        lines.append(f"Authorization: {basic_authorization(pair).decode()}")
    if body:
        lines.append(f"Content-Length: {len(body)}")
    return "\r\n".join([*lines, "", body]).encode()
