"""What a client needs to talk to a secure cluster."""

from __future__ import annotations

import ssl
from contextlib import suppress
from os.path import expanduser
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias

from attrs import field, frozen
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IStreamClientEndpoint
from zope.interface import implementer

from hraftd.security.contexts import NODE_NAME, for_clients
from hraftd.security.directory import read_directory
from hraftd.security.errors import SecurityError
from hraftd.security.tls import TlsClientEndpoint
from hraftd.security.users import ADMIN, basic_authorization

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.internet.interfaces import IProtocol, IProtocolFactory, IReactorTime

    from hraftd.security.directory import Contents


@frozen
class Access:
    """How a client knows the nodes, and how they know it."""

    #: What it trusts, and the name that it asks for; ``None`` for the one in the URL.
    #: When it refuses a certificate, it tries the next pair: a node with an
    #: ``http.pem`` has two.
    ways: tuple[tuple[ssl.SSLContext, str | None], ...] = field(repr=False)
    #: The value of the header ``Authorization``; ``None`` for no user.
    authorization: bytes | None = field(default=None, repr=False)


#: Returns the access that a client has now.
Latest: TypeAlias = "Callable[[], Access]"


@implementer(IStreamClientEndpoint)
@frozen
class SecureEndpoint:
    latest: Latest
    #: Connects to the node without it.
    below: IStreamClientEndpoint
    #: The name or address that the client asks.
    host: str
    clock: IReactorTime
    #: Seconds for a handshake.
    timeout: float

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        """See :meth:`hraftd.security.tls.TlsClientEndpoint.connect`."""
        return Deferred.fromCoroutine(self._connect(protocolFactory))

    async def _connect(self, above: Any) -> Any:
        *others, last = (
            TlsClientEndpoint(
                self.below, context, name or self.host, self.clock, self.timeout
            )
            for context, name in self.latest().ways
        )
        for endpoint in others:
            with suppress(ssl.SSLCertVerificationError):
                return await endpoint.connect(above)
        return await last.connect(above)


def _following(files: Sequence[Path], read: Callable[[], Access]) -> Latest:
    """
    Return what has the access that some files give, as they are now.

    So programs that run for years follow a change of the authority.
    """

    def file_stamps() -> list[tuple[int, ...] | None]:
        return [_version(path) for path in files]

    seen, access = file_stamps(), read()

    def latest() -> Access:
        nonlocal seen, access
        if (now := file_stamps()) != seen:
            # Somebody may still be copying, or the program may no longer read them.
            with suppress(SecurityError):
                access, seen = read(), now
        return access

    return latest


def _version(path: Path) -> tuple[int, ...] | None:
    """Return what is different after a change of a file; ``None`` without it."""
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_mtime_ns, status.st_size, status.st_ino


def of_user(ca: str | Path | None = None, user: str | None = None) -> Latest:
    """
    Return the access of a program.

    :param ca: the file ``ca.pem`` of the cluster; without it, the system's authorities
        are trusted.
    :param user: ``NAME:PASSWORD``.
    :raises SecurityError: if the file or the user is wrong.
    """
    authorization = None if user is None else basic_authorization(user)
    if ca is None:
        of_system = Access(((for_clients(None), None),), authorization)
        return lambda: of_system
    # The program may go to another directory.
    path = Path(expanduser(ca)).absolute()

    def read() -> Access:
        try:
            context = for_clients(path.read_bytes())
        except OSError as error:
            raise SecurityError(f"cannot read {ca}: {error.strerror}") from error
        except SecurityError:
            raise SecurityError(f"{ca} holds no certificate in PEM") from None
        return Access(((context, None), (context, NODE_NAME)), authorization)

    return _following([path], read)


def of_administrator(directory: str | Path) -> Latest:
    """Return the access of whoever has a copy of the directory."""
    path = Path(expanduser(directory)).absolute()
    return _following(
        [path / name for name in ("ca.pem", "admin.password", "http.pem")],
        lambda: of_contents(read_directory(path)),
    )


def of_contents(contents: Contents) -> Access:
    """Return the access of the administrator; see :func:`of_administrator`."""
    passwords = contents.lines("admin.password")
    if not passwords:
        raise SecurityError(
            "admin.password is missing or empty; copy it from another node"
        )
    ca_pem = contents["ca.pem"]
    ways: tuple[tuple[ssl.SSLContext, str | None], ...]
    ways = ((for_clients(ca_pem), NODE_NAME),)
    if contents.get("http.pem") is not None:
        # Nodes before 0.3.0 show it to everybody.
        ways = (*ways, (for_clients(ca_pem, and_public=True), None))
    return Access(ways, basic_authorization(f"{ADMIN}:{passwords[0]}"))
