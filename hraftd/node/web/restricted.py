"""Ports that serve only a few routes of a node's site: for peers, and for probes."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from twisted.internet.protocol import Factory

from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, invalid

if TYPE_CHECKING:
    from twisted.internet.interfaces import IAddress
    from twisted.web.http import Request

    from hraftd.node.web.connections.channel import Channel
    from hraftd.node.web.site import HttpSite

#: The methods and targets that each kind of port serves, exactly as they are sent.
FOR_PEERS = re.compile(rb"GET /(status|nodes)|POST /join\?redirect=false")
FOR_PROBES = re.compile(
    rb"(GET|HEAD) /(metrics|health|healthz|livez|readyz)(/[\w-]*)*(\?.*)?"
)

#: Identifies the cluster that a node without data wants to found. It is not a secret.
TOKEN_HEADER = b"Hraftd-Initial-Cluster"

#: The error for a node that wants to found another cluster.
OTHER_TOKEN = "the nodes differ in --initial-cluster-token or --initial-cluster"


class RestrictedSite(Factory):
    """Creates connections that serve only some of a site's routes, and no gRPC."""

    noisy = False

    def __init__(
        self, site: HttpSite, routes: re.Pattern[bytes], token: str | None = None
    ) -> None:
        """Serve some routes, except to nodes that send a different ``token``."""
        self._site = site
        self._routes = routes
        self._token = token

    def buildProtocol(self, addr: IAddress | None) -> Channel | None:
        return self._site.new_channel(restriction=self)

    def check(self, request: Request, method: bytes, target: bytes) -> None:
        """Raise a ``Refusal`` unless this port serves a request."""
        if not self._routes.fullmatch(b"%b %b" % (method, target)):
            raise Refusal(
                ErrorCode.PATH_NOT_FOUND, "not on this port; use a client URL"
            )
        theirs = request.getHeader(TOKEN_HEADER)
        if theirs and self._token and theirs != self._token.encode():
            raise invalid(OTHER_TOKEN)
