"""
Runs nodes with a security directory, but without TLS.

The users are real. TLS is left out, because its random bytes would make the sizes of
messages, and so the whole run, differ each time.
"""

from __future__ import annotations

import shutil
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from attrs import frozen
from twisted.web.http_headers import Headers
from twisted.web.iweb import IAgent
from zope.interface import implementer

from hraftd.client.transport.connections import new_agent
from hraftd.node.native_ports import NativePorts
from hraftd.peers.inbound import PeerFactory
from hraftd.security.access import without_tls
from hraftd.security.directory import make_directory
from hraftd.security.users import basic_authorization

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from hraftd.security.access import Latest
    from hraftd.server.raft_server import RaftServer

ADMIN_PASSWORD = "the-password-of-admin"
_ADMIN = f"admin:{ADMIN_PASSWORD}"


def directory_of(data_dir: Path) -> Path:
    """Return the security directory of a machine. It is not on the simulated disk."""
    return data_dir.parent.with_suffix(".secure")


def make_directories(directories: list[Path], users: str) -> None:
    """Create copies of one security directory, whose ``users`` file has this text."""
    first, *others = directories
    make_directory(first)
    (first / "admin.password").write_text(ADMIN_PASSWORD, "ascii")
    (first / "users").write_text(users, "ascii")
    for other in others:
        shutil.copytree(first, other)


@implementer(IAgent)
@frozen
class _AdminAgent:
    _agent: Any

    def request(
        self, method: bytes, uri: bytes, headers: Any = None, bodyProducer: Any = None
    ) -> Any:
        headers = Headers() if headers is None else headers.copy()
        headers.setRawHeaders(b"Authorization", [basic_authorization(_ADMIN)])
        return self._agent.request(method, uri, headers, bodyProducer)


class _PlainPorts(NativePorts):
    """The ports of an open node, which still logs in at the other members."""

    @property
    def access(self) -> Latest:
        return without_tls(_ADMIN)

    def new_agent(self, server: RaftServer) -> IAgent:
        return _AdminAgent(new_agent(self._reactor))


def without_security[T](build: Callable[..., T]) -> Callable[..., T]:
    """Return a constructor of connections to peers that ignores ``security``."""
    return lambda *given, **named: build(*given, **named | {"security": None})


@contextmanager
def leaving_out_tls() -> Iterator[None]:
    """Make the secure nodes that start in this block listen without TLS."""
    with patch.multiple(
        "hraftd.node.wiring",
        NativePorts=lambda settings, _, reactor: _PlainPorts(settings, None, reactor),
        PeerFactory=without_security(PeerFactory),
    ):
        yield
