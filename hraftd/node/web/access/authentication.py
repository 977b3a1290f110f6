"""
What every source of users offers, and how it reads a request's credentials.

Passwords in URLs are never accepted, since URLs are logged.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from hraftd.node.web.access.origin_checks import is_browser, is_from_page
from hraftd.node.web.monitoring.probe_paths import RAW_PROBE_PATHS
from hraftd.node.web.parsing.target import segments
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from hraftd.common.parsing import ReadLevel
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.security.users import User

#: The first segment of the paths that need no authentication: health probes, and paths
#: whose response is the same on every node of a given version.
_PUBLIC_PATHS = frozenset(
    {b"healthz", b"readyz", b"openapi.json", b"", b"page", b"version", b"health"}
)

#: Only the body counts here. A header may hold an ended token, or a proxy's password.
LOGIN_PATH = b"/v3/auth/authenticate"

#: The authentication schemes that a 401 offers. Programs such as wget send a password
#: only if they are offered Basic. Browsers must not be offered it: they would prompt
#: for the password and then add it to requests from any page.
_TO_BROWSERS = b'Bearer realm="hraftd"'
_TO_PROGRAMS = b'Basic realm="hraftd", ' + _TO_BROWSERS


class UserSource(Protocol):
    """
    Identifies users, and throttles wrong passwords.

    A user of ``None`` means that no rights apply to a request.
    """

    #: Whether this node may lack a change to the users, until :meth:`prepare` returns.
    is_replicated: bool
    #: Whether requests without TLS or without a user may do everything.
    insecure_too: bool

    @property
    def is_enforced(self) -> bool:
        """Whether the node identifies the user of every request."""

    async def prepare(
        self, request: AnyRequest, until_fresh: Callable[[ReadLevel], Awaitable[None]]
    ) -> None:
        """Wait until :meth:`authenticate` can judge a request, or raise ``Refusal``."""

    def must_prepare(self, request: AnyRequest) -> bool:
        """Return whether even a provisional verdict has to wait for :meth:`prepare`."""

    def authenticate(self, request: AnyRequest) -> User | None:
        """Return a request's user, or raise a ``Refusal`` with a 401 or a 429."""

    def find_again(self, request: AnyRequest) -> User | None:
        """Return an admitted request's current user, or raise :exc:`LookupError`."""

    def find_at_once(
        self, authorization: bytes | None, certificate: bytes | None = None
    ) -> User | None:
        """
        Return the user of some credentials, whatever the client's address.

        :raises LookupError: if they are wrong, or are subject to the throttle.
        """

    async def log_in(self, request: AnyRequest, name: str, password: str) -> bytes:
        """
        Return a token, and make its user the request's.

        :raises LookupError: if the password is wrong; the message is safe to log.
        :raises Refusal: if the address is throttled, or the node is overloaded.
        """

    def describe(self, authorization: bytes) -> str:
        """Describe credentials that match no user, in a form that is safe to log."""


def is_public(request: AnyRequest) -> bool:
    """Return whether a request needs no user, on any kind of cluster."""
    path = request.path
    if request.method in (b"GET", b"HEAD"):
        return path in RAW_PROBE_PATHS or segments(path)[0] in _PUBLIC_PATHS
    return request.method == b"OPTIONS" or (request.method, path) == (
        b"POST",
        LOGIN_PATH,
    )


def authorization_in(request: AnyRequest) -> bytes | None:
    values = request.requestHeaders.getRawHeaders(b"Authorization")
    # Joining duplicate headers gives a value that matches no user.
    return None if values is None else b", ".join(values)


def certificate_in(request: AnyRequest) -> bytes | None:
    """
    Return the client certificate that identifies a request's user, if any.

    A password takes precedence, as in etcd. A browser's certificate never counts,
    because a browser presents it on behalf of any site's pages.
    """
    # twisted.web takes the channel from a request that has ended.
    channel = getattr(request, "channel", None)
    certificate: bytes | None = None if channel is None else channel.certificate
    if certificate is None:
        return None
    has_header = request.requestHeaders.hasHeader
    if has_header(b"Authorization") or is_from_page(has_header):
        return None
    return certificate


def unauthorized(
    request: AnyRequest, message: str = "wrong user name or password"
) -> Refusal:
    """Set the ``WWW-Authenticate`` header, and return a 401 refusal to raise."""
    offer = _TO_BROWSERS if is_browser(request) else _TO_PROGRAMS
    request.setHeader(b"WWW-Authenticate", offer)
    return Refusal(ErrorCode.NOT_AUTHENTICATED, message)
