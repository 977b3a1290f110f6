"""
Stops untrusted web pages from using a node through a visitor's browser.

On a cluster without users, anyone who can reach a node may use it. A browser on a
machine with such access also runs untrusted pages. The browser stops those pages from
reading other sites' responses, but still lets them send requests. So the node itself
rejects two kinds of request:

- *A write from a page of another origin.* The browser reports the page's origin in
  ``Origin`` and ``Sec-Fetch-Site``, and pages cannot change these headers.
- *A request from a page whose host name now resolves to this node* (DNS rebinding). The
  browser treats the page and the node as the same site, and only ``Host`` reveals the
  foreign name.

Programs such as curl are not affected: they do not run pages, and may use any host
name. ``--allow-origin`` lists the origins that may read and write (CORS, in the Fetch
standard).

On a secure cluster, an untrusted page also lacks a password. hraftd never makes a
browser prompt for a password (:func:`is_browser`), because the browser would cache it
and add it to requests from every page. Both checks still apply, because anonymous
requests may have some rights, and because a proxy may add a password to every request.
The host name is not checked over TLS, since the browser has already verified that the
node's certificate is valid for that name.

A browser may use an IP address, a name that nobody can register, the host name of a
member or of this machine, a name in ``--allow-origin``, or any name through an HTTPS
proxy that sets ``X-Forwarded-Proto``. Probes work with any host name.
"""

from __future__ import annotations

import re
from functools import lru_cache
from platform import node as machine_name
from typing import TYPE_CHECKING

from hraftd.node.web.monitoring.probe_paths import RAW_PROBE_PATHS
from hraftd.node.web.responses import Refusal
from hraftd.server.requests.error_codes import ErrorCode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.connections.request import Request
    from hraftd.server.raft_server import RaftServer

#: Browsers send these to secure origins, and pages cannot change them.
_FETCH_METADATA = (
    b"Sec-Fetch-Dest",
    b"Sec-Fetch-Mode",
    b"Sec-Fetch-Site",
    b"Sec-Fetch-User",
)

#: The headers that this module reads, except in a preflight request.
ORIGIN_HEADERS = (
    *_FETCH_METADATA,
    b"Accept-Language",
    b"Host",
    b"Origin",
    b"User-Agent",
    b"X-Forwarded-Proto",
)

_SAFE = frozenset({b"GET", b"HEAD", b"OPTIONS"})

#: Monitoring services send browser headers and may use any host name. An untrusted page
#: learns nothing from these paths.
_PUBLIC_PATHS = frozenset({b"/health", b"/healthz", *RAW_PROBE_PATHS})

#: Names that nobody can register publicly, so they cannot belong to an attacker's page.
_PRIVATE = re.compile(
    r"[^.]*|.*\.(?:localhost|local|localdomain|internal|lan|home\.arpa|test)"
)

_ORIGIN = re.compile(r"([a-z][a-z0-9+.-]*)://((?:(?![/?#@])[!-~])+)")
_PORTS = {"http": ":80", "https": ":443"}

_METHODS = b"GET, HEAD, PUT, PATCH, POST, DELETE"
_HEADERS = (
    b"Authorization, Content-Type, If-Match, If-None-Match, Idempotency-Key, "
    b"Last-Event-ID, Hraftd-Cluster, Hraftd-Heartbeat, Hraftd-Since, "
    b"Hraftd-If-Cluster, Hraftd-Ephemeral, Hraftd-Partial"
)
_READABLE = (
    b"ETag, Location, Retry-After, Hraftd-Cluster, Hraftd-Heartbeat, Hraftd-TTL, "
    b"Hraftd-Ephemeral, Hraftd-Index, Hraftd-Members, Hraftd-Fallback"
)


def parse_origin(text: str) -> str:
    """
    Return an origin as browsers write it: ``http://localhost:3000``.

    :raises ValueError: if the text is not a valid origin.
    """
    parsed = _ORIGIN.fullmatch(text.strip().lower().removesuffix("/"))
    if parsed is None:
        raise ValueError(
            f"invalid origin {text!r}; expected a URL without a path, such as "
            "http://localhost:3000"
        )
    scheme, host = parsed.groups()
    return f"{scheme}://{host.removesuffix(_PORTS.get(scheme, ''))}"


def is_browser(request: AnyRequest) -> bool:
    """
    Return whether a request may come from a browser, which caches passwords.

    Every browser's ``User-Agent`` contains "Mozilla", but some browsers let a page
    change that header. So the headers that start with ``Sec-``, which pages cannot
    change, are checked as well.
    """
    headers = request.requestHeaders
    agent = b"".join(headers.getRawHeaders(b"User-Agent") or ())
    return b"Mozilla/" in agent or any(map(headers.hasHeader, _FETCH_METADATA))


def is_from_page(has_header: Callable[[bytes], bool]) -> bool:
    """Return whether a web page may have sent a request, judging by its headers."""
    # Over plain HTTP, a browser sends neither of the first two with a GET. But it
    # always sends Accept-Language, which programs do not, except fetch() in Node.js.
    return (
        has_header(b"Sec-Fetch-Site")
        or has_header(b"Origin")
        or (has_header(b"Accept-Language") and not has_header(b"Sec-Fetch-Mode"))
    )


class OriginChecks:
    """Decides which requests from browsers are allowed."""

    def __init__(self, server: RaftServer, allowed_origins: Iterable[str]) -> None:
        """
        Set up the checks, trusting the host names in the cluster configuration.

        :param allowed_origins: the origins of the pages that may read and write.
        :raises ValueError: if one of the origins is invalid.
        """
        self._server = server
        self._option = server.spelling.option("allow-origin")
        self._allowed = frozenset(map(parse_origin, allowed_origins))

    def check(self, request: AnyRequest) -> None:
        """
        Check a request's origin, and set the CORS headers for an allowed page.

        :raises Refusal: 403 for a cross-origin write or an unknown host name.
        """
        if not is_from_page(request.requestHeaders.hasHeader):
            return
        site = _header(request, b"Sec-Fetch-Site")
        origin = _header(request, b"Origin")
        if origin is not None and origin in self._allowed:
            request.setHeader(b"Access-Control-Allow-Origin", origin.encode("ascii"))
            request.setHeader(b"Access-Control-Expose-Headers", _READABLE)
            request.setHeader(b"Vary", b"Origin")
            return
        host = _header(request, b"Host") or ""
        if request.method not in _SAFE:
            is_own = (
                site in ("same-origin", "none")
                if site is not None
                else origin is None or _is_same_host(origin, host)
            )
            if not is_own:
                raise Refusal(
                    ErrorCode.ORIGIN_NOT_ALLOWED,
                    "cross-origin writes are not allowed; if you trust "
                    f"{origin or 'the origin'}, pass it to the nodes with "
                    f"{self._option}",
                )
        if request.path in _PUBLIC_PATHS or _cannot_be_rebound(host):
            return
        is_secure = request.isSecure()
        # The node or a proxy has presented a certificate for the name, which an
        # attacker would not have. Sec-Fetch-Site, which pages cannot set, shows that
        # the browser itself saw the certificate, and not just another proxy.
        is_certified = site is not None and (
            is_secure or _header(request, b"X-Forwarded-Proto") == "https"
        )
        if not (is_certified or self._is_known_host(host)):
            scheme = "https" if is_secure else "http"
            raise Refusal(
                ErrorCode.ORIGIN_NOT_ALLOWED,
                f"unknown host name {host}; to use it in a browser, start the nodes "
                f"with {self._option} {scheme}://{host}",
            )

    def preflight(self, request: Request) -> bool:
        """
        Respond to a CORS preflight request with what the page may send.

        :return: whether this was a preflight request from an allowed origin.
        """
        headers = request.requestHeaders
        if (
            request.method != b"OPTIONS"
            or not headers.hasHeader(b"Access-Control-Request-Method")
            or _header(request, b"Origin") not in self._allowed
        ):
            return False
        request.setResponseCode(204)
        request.setHeader(b"Server", b"hraftd")
        request.setHeader(b"Access-Control-Allow-Methods", _METHODS)
        request.setHeader(b"Access-Control-Allow-Headers", _HEADERS)
        request.setHeader(b"Access-Control-Max-Age", b"600")
        if headers.hasHeader(b"Access-Control-Request-Private-Network"):
            request.setHeader(b"Access-Control-Allow-Private-Network", b"true")
        return True

    def _is_known_host(self, host: str) -> bool:
        """Return whether a host is this machine, a member or an allowed origin."""
        known = {machine_name().lower()}
        known.update(_name(origin.partition("://")[2]) for origin in self._allowed)
        for server in self._server.configuration.servers:
            known.update((_name(server.http), _name(server.raft)))
        return _name(host) in known


@lru_cache(64)
def _cannot_be_rebound(host: str) -> bool:
    """Return whether a host is an IP address or a private name."""
    name = _name(host)
    is_address = name.startswith("[") or name.rpartition(".")[2].isdigit()
    return is_address or _PRIVATE.fullmatch(name) is not None


def _header(request: AnyRequest, name: bytes) -> str | None:
    """Return a header's first value in lower case, or ``None`` if it is absent."""
    values = request.requestHeaders.getRawHeaders(name)
    return None if values is None else values[0].decode("latin-1").strip().lower()


@lru_cache(64)
def _name(address: str) -> str:
    """Return the host name in an address, without a port or trailing dot."""
    return re.sub(r":[0-9]*$", "", address).rstrip(".").lower()


def _is_same_host(origin: str, host: str) -> bool:
    """Return whether an origin refers to the host that the request was sent to."""
    scheme, _, own = origin.partition("://")
    return bool(own) and own == host.removesuffix(_PORTS.get(scheme, ":"))
