"""
Authorisation of requests, on a node that has users.

A :class:`.authentication.UserSource` identifies the user: from a secure cluster's file
(:mod:`.file_users`), or else from etcd's API (:mod:`.etcd_users`). Both kinds then go
through the same checks.

For most requests, the method, path and query are enough, so a forbidden request is
rejected before its body is read. ``POST /key`` and ``POST /txn`` name their keys there;
:meth:`Permissions.check_command` checks those.

The fast path (the shortcut that bypasses twisted.web) serves only permitted requests,
and leaves the rest for twisted.web to reject. A request forwarded by another node has
already been checked by that node.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import unquote

from twisted.logger import Logger

from hraftd.common.log_throttle import LogThrottle
from hraftd.node.kv.commands import DeletePrefix
from hraftd.node.kv.declarations import keys_of
from hraftd.node.kv.etcd.layout import KEYS, LEASES, MEMBERS
from hraftd.node.web.access.authentication import (
    UserSource,
    authorization_in,
    certificate_in,
    unauthorized,
)
from hraftd.node.web.access.partial_listings import ReadablePart, accepts_part
from hraftd.node.web.parsing.history import CHANGES, VALUES
from hraftd.node.web.parsing.target import (
    ELSEWHERE,
    LISTS,
    deleted_prefix,
    key_in_path,
    query,
    quote_briefly,
    segments,
)
from hraftd.node.web.responses import Refusal
from hraftd.security.tokens import token_in
from hraftd.server.requests.error_codes import ErrorCode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.gateway.limits import Limits
    from hraftd.node.kv.commands import Write
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.security.users import User


class Permissions:
    """Rejects what the user of a request may not do."""

    _log = Logger()

    def __init__(
        self,
        users: UserSource,
        limits: Limits,
        clock: IReactorTime,
        has_route: Callable[[bytes, Sequence[bytes | str]], bool],
    ) -> None:
        """:param has_route: whether a route serves a method and a path's segments."""
        self.users = users
        self._has_route = has_route
        self._limits = limits
        self._log_throttle = LogThrottle(clock)

    def check_early(self, request: AnyRequest) -> bool:
        """
        Like :meth:`check`, before a long body has arrived and been prepared.

        :return: false if the verdict has to wait, because the request has a password,
            or because this node may lack the change that allows the request.
        """
        if self.users.must_prepare(request):
            return False
        try:
            self.check(request)
        except Refusal:
            if not self.users.is_replicated:
                raise
            return False
        return True

    def check(self, request: AnyRequest) -> None:
        """
        Authenticate a request, and authorise its method, path and query.

        :raises Refusal: 401, 403 or 429 if it is not allowed; 400 if it is malformed.
        """
        user = request.as_user = self.users.authenticate(request)
        if user is not None:
            self._check_rights(request, user, segments(request.path))

    def check_found(self, request: AnyRequest, parts: Sequence[bytes | str]) -> None:
        """
        Authorise a request whose user has already been authenticated.

        :param parts: the request's path, as split by :func:`.segments`.
        """
        if self.users.insecure_too or request.channel.certificate is not None:
            # Who the user is, and whether rights apply, depends on the connection.
            request.as_user = None
            self.check(request)
        elif request.as_user is not None:
            self._check_rights(request, request.as_user, parts)

    @staticmethod
    def check_command(request: AnyRequest, command: Write) -> None:
        """Check that the user of a request may read and write the keys in a command."""
        user = request.as_user
        if user is None:
            return
        changed, read = keys_of(command)
        for key in read:
            _check_read(request, user, key)
        _check_write(request, user, changed)

    def still_allows(self, request: AnyRequest) -> bool:
        """Return whether the current access rights still allow an earlier request."""
        try:
            if (user := self.users.find_again(request)) is None:
                return True
            self._check_rights(request, user, segments(request.path))
        except LookupError, Refusal:
            return False
        return request.may_continue is None or request.may_continue(user)

    def _check_rights(
        self, request: AnyRequest, user: User, parts: Sequence[bytes | str]
    ) -> None:
        """Check the user's rights to the request's method, path and query."""
        first, *rest = parts
        method = b"GET" if request.method == b"HEAD" else request.method
        match method, first, *rest:
            case b"GET", b"key", segment:
                _check_read(request, user, key_in_path(segment, self._limits))
            case b"PUT" | b"PATCH" | b"DELETE", b"key", segment:
                _check_write(request, user, [key_in_path(segment, self._limits)])
            case b"GET", b"key" | b"watch" | b"backup":
                prefix = ""
                if first != b"backup":
                    prefix = query(request, LISTS).get("prefix", "")
                is_allowed = user.may_read_all(prefix)
                if not is_allowed and first == b"key" and accepts_part(request):
                    is_allowed = not ReadablePart(user.rights.own_api, prefix).is_empty
                if not is_allowed:
                    raise _prefix_refusal(request, user, "read", prefix)
            case b"GET", b"history" | b"export":
                parameters = query(request, (*CHANGES, *VALUES))
                if "key" in parameters:
                    _check_read(request, user, parameters["key"])
                prefix = parameters.get("prefix", "")
                has_prefix = "prefix" in parameters or "key" not in parameters
                if has_prefix and not user.may_read_all(prefix):
                    raise _prefix_refusal(request, user, "read", prefix)
            case b"DELETE", b"key":
                parameters = query(request, (*ELSEWHERE, "prefix"))
                prefix = deleted_prefix(parameters, self._limits)
                request.record_target(DeletePrefix(prefix))
                if not _may_delete_all(user, prefix):
                    raise _prefix_refusal(request, user, "write", prefix)
            case b"POST", b"key":
                if not user.rights.own_api.write:
                    raise _refusal(request, user, "is not allowed to write any keys")
            case (b"POST", b"txn") | (b"GET", b"undo" | b"kept-prefixes"):
                # The routes check or filter the keys.
                if not user.rights.own_api.read:
                    raise _refusal(request, user, "is not allowed to read any keys")
            case b"POST", b"call" | b"query", segment:
                name = unquote(segment)
                if not user.may_call(name):
                    what = f"is not allowed to call {quote_briefly(name)}"
                    raise _refusal(request, user, what)
            case (
                (b"POST", b"join" | b"leader" | b"snapshot" | b"restore")
                | (b"DELETE", b"nodes", _)
                | (b"GET" | b"PUT", b"users")
                | (b"PUT" | b"DELETE", b"kept-prefixes")
                | (b"DELETE", b"history")
            ):
                if not user.is_admin:
                    raise _refusal(
                        request,
                        user,
                        "is not allowed to do this; it requires the right admin",
                    )
            case b"POST", bytes(path) if path.startswith(b"v3%2F"):
                # hraftd.node.etcd_api checks the keys in the body.
                if not user.rights.may_use_etcd:
                    raise _refusal(request, user, "is not allowed to read any keys")
            case b"GET", b"status" | b"nodes" | b"leader" | b"metrics" | b"events":
                if not user.is_known:
                    raise _needs_user(request)
            case _:
                # A route without a rule above is closed, even to the administrator.
                if self._has_route(method, parts):
                    what = "is not allowed to use a route that has no permission rule"
                    raise _refusal(request, user, what)
                # Only known users learn that there is no such route.
                if not user.is_known:
                    raise _needs_user(request)

    def record_refusal(self, request: AnyRequest, wrong_login: str = "") -> None:
        """
        Log that a request was denied access; these messages are throttled.

        :param wrong_login: describes the credentials in the request's body, if any.
        """
        address = request.address
        user = request.as_user
        authorization = authorization_in(request)
        has_token = token_in(authorization) is not None
        if wrong_login:
            kind = "unknown password"
        elif user is not None and user.is_known:
            kind = f"permission denied for {user.label}"
        elif certificate_in(request) is not None:
            kind = "unknown or removed client certificate"
        elif authorization is None:
            kind = "no credentials provided"
        elif has_token:
            kind = "invalid or outdated token"
        else:
            kind = "unknown password"

        def write(left_out: str) -> None:
            reason = kind
            if user is None and authorization is not None and not has_token:
                reason = self.users.describe(authorization)
            line = b"%b %b" % (request.method, request.path)
            self._log.info(
                "refused {request} from {address}: {reason}{left_out}",
                request=quote_briefly(line.decode("ascii", "replace")),
                address=address,
                reason=wrong_login or reason,
                left_out=left_out,
            )

        self._log_throttle.log(address, kind, write)


def _check_read(request: AnyRequest, user: User, key: str) -> None:
    if not user.may_read(key):
        raise _refusal(request, user, f"is not allowed to read {quote_briefly(key)}")


def _check_write(request: AnyRequest, user: User, keys: Iterable[str]) -> None:
    for key in keys:
        if not _may_write(user, key):
            raise _refusal(
                request, user, f"is not allowed to write {quote_briefly(key)}"
            )


def _may_write(user: User, key: str) -> bool:
    if key == MEMBERS:
        # This key decides who may join.
        return user.is_admin
    # The right to etcd leases lets a user hold leases, but not end other users'.
    return user.may_write(key) and (
        not key.startswith(LEASES) or user.may_write_all(KEYS)
    )


def _may_delete_all(user: User, prefix: str) -> bool:
    return user.may_write_all(prefix) and _may_write(user, prefix)


def _prefix_refusal(request: AnyRequest, user: User, verb: str, prefix: str) -> Refusal:
    """Refuse to read or write a whole prefix, and name a denied prefix within it."""
    what = f"is not allowed to {verb} all keys"
    if prefix:
        what += f" with the prefix {quote_briefly(prefix)}"
    rights = user.rights.own_api
    denied = rights.denied_under(prefix)
    if denied and rights.covers_name(prefix, is_write=verb == "write"):
        # Prefer a prefix that the administrator wrote to one that it implies.
        first = min(denied, key=rights.deny.index)
        what += f", because {quote_briefly(first)} is denied"
    return _refusal(request, user, what)


def _refusal(request: AnyRequest, user: User, what: str) -> Refusal:
    """Return a 403 for a known user, or a 401 for an anonymous request."""
    if not user.is_known:
        return _needs_user(request)
    return Refusal(ErrorCode.NOT_ALLOWED, f"{user.label} {what}")


def _needs_user(request: AnyRequest) -> Refusal:
    message = "authentication required; use -u NAME:PASSWORD"
    if certificate_in(request) is not None:
        message += " (the client certificate has been removed, or is not a user's)"
    return unauthorized(request, message)
