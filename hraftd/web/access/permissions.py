"""
Authentication and authorisation of requests, on a node that has users.

The users come from a secure cluster's file (:mod:`.file_users`), or else from etcd's
API (:mod:`.etcd_users`). Both kinds go through the same checks. etcd's users are
replicated state with slow password hashes, so a request has to wait for
:meth:`Permissions.prepare` before it is checked.

:class:`Permissions` identifies the user from the ``Authorization`` header, or else from
the connection's client certificate. For most requests, the method, path and query are
enough to authorise the request, so a forbidden request is rejected before its body is
read. Only ``POST /key`` and ``POST /txn`` name their keys in the body;
:meth:`Permissions.check_command` checks those.

The fast path (the shortcut that bypasses twisted.web) serves only permitted requests,
and leaves the rest for twisted.web to reject. A request forwarded by another node has
already been checked by that node.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Protocol
from urllib.parse import unquote

from prometheus_client.metrics_core import CounterMetricFamily
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from hraftd.common.log_throttle import LogThrottle
from hraftd.common.parsing import ReadLevel
from hraftd.kv.commands import DeletePrefix
from hraftd.kv.declarations import keys_of
from hraftd.kv.etcd.layout import KEYS, LEASES, MEMBERS
from hraftd.security.tokens import is_token
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.web.access.etcd_users import EtcdUsers, Login
from hraftd.web.access.file_users import FileUsers
from hraftd.web.access.login_throttle import LoginThrottle
from hraftd.web.access.origin_checks import is_browser, is_from_page
from hraftd.web.monitoring.probe_paths import RAW_PROBE_PATHS
from hraftd.web.parsing.target import (
    ELSEWHERE,
    deleted_prefix,
    key_in_path,
    query,
    quote_briefly,
    segments,
)
from hraftd.web.responses import Refusal

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence

    from prometheus_client.metrics_core import Metric
    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hraftd.gateway.limits import Limits
    from hraftd.kv.commands import Write
    from hraftd.security.users import User
    from hraftd.web.any_request import AnyRequest

#: The first segment of the paths that need no authentication: health probes, and paths
#: whose response is the same on every node of a given version.
_PUBLIC_PATHS = frozenset(
    {b"healthz", b"readyz", b"openapi.json", b"", b"page", b"version", b"health"}
)

_LOGIN_PATH = b"/v3/auth/authenticate"

#: The requests that reveal no key. They are checked against the etcd users that the
#: node has, so that a node without a leader can still be inspected.
_STATUS_REQUESTS = frozenset(
    {
        *(b"GET /status", b"GET /nodes", b"GET /leader", b"GET /events"),
        b"POST /v3/maintenance/status",
        b"POST /v3/maintenance/alarm",
        b"POST /v3/cluster/member/list",
    }
)

_WRONG_PASSWORD = "wrong user name or password"

#: All query parameters of requests that read multiple keys.
_RANGE_PARAMETERS = ("after", "freshness", "level", "limit", "prefix")

#: The authentication schemes that a 401 offers. Programs such as wget send a password
#: only if they are offered Basic. Browsers must not be offered it: they would prompt
#: for the password and then add it to requests from any page.
_TO_BROWSERS = b'Bearer realm="hraftd"'
_TO_PROGRAMS = b'Basic realm="hraftd", ' + _TO_BROWSERS


class UserSource(Protocol):
    """Where a node's users come from."""

    @property
    def is_enforced(self) -> bool:
        """Whether requests need a user now."""

    def find(self, authorization: bytes | None) -> User | None:
        """Return a header's user, ``anyone`` without a header, or else ``None``."""

    def find_by_certificate(self, certificate: bytes) -> User | None:
        """Return the user of a client's certificate, given in DER."""

    def describe(self, authorization: bytes) -> str:
        """Describe credentials that match no user, in a form that is safe to log."""


class Permissions:
    """
    Identifies the user of each request, and rejects what that user may not do.

    :ivar insecure_requests: how many unencrypted or anonymous requests were served.
    :ivar file_users: the source of the users, if it is a secure cluster's file.
    :ivar etcd_users: the source otherwise.
    """

    _log = Logger()

    def __init__(
        self,
        source: FileUsers | EtcdUsers,
        limits: Limits,
        clock: IReactorTime,
        has_route: Callable[[bytes, Sequence[bytes | str]], bool],
    ) -> None:
        """:param has_route: whether a route serves a method and a path's segments."""
        self._source: UserSource = source
        self.file_users = source if isinstance(source, FileUsers) else None
        self.etcd_users = source if isinstance(source, EtcdUsers) else None
        self._has_route = has_route
        self._limits = limits
        self._clock = clock
        self._log_throttle = LogThrottle(clock)
        self._daily = LogThrottle(clock, pause=86_400.0)
        self._login_throttle = LoginThrottle(clock)
        #: The waiters for each address and password that is being hashed.
        self._verifying: dict[tuple[str, Login], list[Deferred[None]]] = {}
        #: Called when the fast path must discard its cached authentication results.
        self.forget_users: Callable[[], object] = lambda: None
        #: Whether requests without TLS or without a user may do everything.
        self.insecure_too = (
            isinstance(source, FileUsers) and source.security.insecure_too
        )
        self.insecure_requests = 0

    def find(self, authorization: bytes | None) -> User | None:
        """
        Return the user of a request that arrived over TLS.

        :param authorization: the ``Authorization`` header; ``None`` if it is absent.
        :return: the user, or ``None`` if no access restrictions apply to the request.
        :raises LookupError: if the password does not belong to any user.
        """
        if authorization is None and self.insecure_too:
            return None
        user = self._source.find(authorization)
        if user is None:
            raise LookupError
        return user

    @property
    def requires_users(self) -> bool:
        """Whether the node identifies the user of every request."""
        return self._source.is_enforced and not self.insecure_too

    def find_for_any_address(self, authorization: bytes | None) -> User | None:
        """
        Look up a request's user without knowing the client's address.

        The fast path uses this, because it does not consider client addresses.

        :raises LookupError: if the password is unknown, or if the user could be locked
            out at some addresses because of too many wrong passwords.
        """
        if self._has_etcd_password(authorization):
            raise LookupError
        user = self.find(authorization)
        if (
            user is not None
            and user.is_guessable
            and self._login_throttle.is_throttling
        ):
            raise LookupError
        return user

    def find_at_once(
        self, authorization: bytes | None, certificate: bytes | None
    ) -> User | None:
        """Return a request's user, or ``None`` if :meth:`check` has more to do."""
        if not self.requires_users:
            return None
        if authorization is None and certificate is not None:
            return self._source.find_by_certificate(certificate)
        try:
            return self.find_for_any_address(authorization)
        except LookupError:
            return None

    def _has_etcd_password(self, authorization: bytes | None) -> bool:
        """
        Return whether a header has a password for one of etcd's users.

        Such a request must wait for :meth:`prepare`, which counts wrong passwords. If
        the right password were recognised earlier, a client could guess without limit.
        """
        return self.etcd_users is not None and Login.of(authorization) is not None

    def _check_throttle(self, request: AnyRequest) -> None:
        """
        Raise a refusal if a request's address has sent too many wrong passwords.

        This applies even if the current request has the right password.
        """
        login = Login.of(_authorization(request)) if self.etcd_users else None
        name = None if login is None else login.name
        if seconds := self._login_throttle.wait(request.address, name):
            if is_token(_authorization(request)):
                # Only this makes a client with an outdated token log in again.
                raise _unauthorized(request, _WRONG_PASSWORD)
            raise Refusal(
                ErrorCode.LOGIN_THROTTLED,
                f"too many wrong passwords from this address; try again in {seconds} s",
                retry_after=seconds,
            )

    def _record_failed_login(self, address: str, name: str | None = None) -> None:
        was_throttling = self._login_throttle.is_throttling
        self._login_throttle.add(address, name)
        if self._login_throttle.is_throttling and not was_throttling:
            self.forget_users()

    async def prepare(
        self, request: AnyRequest, until_fresh: Callable[[ReadLevel], Awaitable[None]]
    ) -> None:
        """
        Wait until :meth:`check` can judge a request. Only etcd's users need this.

        This node then has every change to the users that was acknowledged before the
        request arrived, and has verified the request's password.

        :raises Refusal: if the node has no leader, the address is throttled, or too
            many passwords are waiting.
        """
        if self.etcd_users is None or self._is_exempt(request):
            return
        method = b"GET" if request.method == b"HEAD" else request.method
        if b"%b %b" % (method, request.path) not in _STATUS_REQUESTS:
            await until_fresh(ReadLevel.LEASE)
        login = Login.of(_authorization(request))
        if login is None or not self.etcd_users.is_enforced:
            return
        if request.as_user is None:
            # This comes first, so that not even its timing depends on the password.
            self._check_throttle(request)
        if not self.etcd_users.has_judged(login, request.address):
            await self._verify(request.address, login)

    def _verify(self, address: str, login: Login) -> Deferred[None]:
        """
        Hash a password, and count it if it is wrong.

        That a password has to be hashed already shows that it is not the remembered
        one. So it counts as wrong from now on, even if its client does not wait, until
        it turns out to be right. Equal attempts that overlap count once.
        """
        verified = Deferred[None]()
        if (address, login) in self._verifying:
            self._verifying[address, login].append(verified)
            return verified
        self._record_failed_login(address, login.name)
        self._verifying[address, login] = [verified]

        def ended(outcome: bool | Failure) -> None:
            if outcome is True:
                self._login_throttle.forgive(address, login.name)
            for each in self._verifying.pop((address, login)):
                # A Deferred that was cancelled ignores this.
                each.callback(None if isinstance(outcome, bool) else outcome)

        assert self.etcd_users is not None
        Deferred.fromCoroutine(self.etcd_users.verify(login, address)).addBoth(ended)
        return verified

    def check_early(self, request: AnyRequest) -> bool:
        """
        Like :meth:`check`, before a long body has arrived and been prepared.

        :return: false if the verdict has to wait, because the request has a password,
            or because this node may lack the change that allows the request.
        """
        if self._has_etcd_password(_authorization(request)):
            return False
        try:
            self.check(request)
        except Refusal:
            if self.etcd_users is None:
                raise
            return False
        return True

    def _is_exempt(self, request: AnyRequest) -> bool:
        """Return whether a request needs no user."""
        is_read = request.method in (b"GET", b"HEAD")
        if request.method == b"OPTIONS" or (is_read and _is_public(request.path)):
            return True
        if self.etcd_users is None:
            return False
        # As in etcd, these rely on the network or on certificates: the metrics, and the
        # few routes of the ports for peers and for probes.
        channel = getattr(request, "channel", None)
        is_restricted = channel is not None and channel.restriction is not None
        return is_restricted or (is_read and request.path == b"/metrics")

    def check(self, request: AnyRequest) -> None:
        """
        Authenticate a request, and authorise its method, path and query.

        :raises Refusal: 401, 403 or 429 if it is not allowed; 400 if it is malformed.
        """
        if self.insecure_too and not request.isSecure():
            request.is_insecure = True
            if request.requestHeaders.hasHeader(b"Authorization"):
                self.record_plain_password(request.address)
            return
        if self._is_exempt(request) or not self._source.is_enforced:
            request.as_user = None
            return
        if (owner := self._certificate_owner(request)) is not None:
            request.as_user = owner
            self._check_rights(request, owner, segments(request.path))
            return
        try:
            user = self.find(_authorization(request))
        except LookupError:
            # For etcd's users, _verify counts the passwords. Counting outdated tokens
            # too would keep their clients from logging in again.
            if self.etcd_users is None:
                self._check_throttle(request)
                self._record_failed_login(request.address)
            elif request.path == _LOGIN_PATH and not Login.of(_authorization(request)):
                # Go's client sends along the token that it got from etcd.
                return
            raise _unauthorized(request, _WRONG_PASSWORD) from None
        if user is None:
            request.is_insecure = True
            return
        if user.is_guessable and request.as_user is None:
            self._check_throttle(request)
        request.as_user = user
        self._check_rights(request, user, segments(request.path))

    def _certificate_owner(self, request: AnyRequest) -> User | None:
        """Return the user of a request's certificate; any other one is ignored."""
        certificate = _certificate(request)
        if certificate is None:
            return None
        return self._source.find_by_certificate(certificate)

    def check_found(self, request: AnyRequest, parts: Sequence[bytes | str]) -> None:
        """
        Authorise a request whose user has already been authenticated.

        :param parts: the request's path, as split by :func:`.segments`.
        """
        if self.insecure_too or request.channel.certificate is not None:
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

    def check_again(self, request: AnyRequest) -> None:
        """Authorise a request again, in case access rights have changed."""
        if not self._stays_allowed(request):
            self.check(request)

    def _stays_allowed(self, request: AnyRequest) -> bool:
        """Return whether an earlier request is not subject to any user's rights."""
        # etcd's authentication may have been enabled since the request began.
        return request.as_user is None and self.etcd_users is None

    def still_allows(self, request: AnyRequest) -> bool:
        """Return whether the current access rights still allow an earlier request."""
        if self._stays_allowed(request) or not self._source.is_enforced:
            return True
        authorization = _authorization(request)
        user = self._certificate_owner(request) or self._source.find(authorization)
        try:
            if user is not None:
                self._check_rights(request, user, segments(request.path))
        except Refusal:
            return False
        may_continue = request.may_continue
        return user is not None and (may_continue is None or may_continue(user))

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
                    prefix = query(request, _RANGE_PARAMETERS).get("prefix", "")
                if not user.may_read(prefix):
                    which = (
                        f" with the prefix {quote_briefly(prefix)}" if prefix else ""
                    )
                    raise _refusal(
                        request, user, f"is not allowed to read all keys{which}"
                    )
            case b"DELETE", b"key":
                parameters = query(request, (*ELSEWHERE, "prefix"))
                prefix = deleted_prefix(parameters, self._limits)
                request.record_target(DeletePrefix(prefix))
                if not _may_write(user, prefix):
                    quoted = quote_briefly(prefix)
                    what = f"is not allowed to write all keys with the prefix {quoted}"
                    raise _refusal(request, user, what)
            case b"POST", b"key":
                if not user.write:
                    raise _refusal(request, user, "is not allowed to write any keys")
            case b"POST", b"txn":
                if not user.read:
                    raise _refusal(request, user, "is not allowed to read any keys")
            case b"POST", b"call" | b"query", segment:
                name = unquote(segment)
                if not user.may_call(name):
                    what = f"is not allowed to call {quote_briefly(name)}"
                    raise _refusal(request, user, what)
            case (b"POST", b"join" | b"leader" | b"snapshot" | b"restore") | (
                b"DELETE",
                b"nodes",
                _,
            ):
                if not user.is_admin:
                    raise _refusal(
                        request,
                        user,
                        "is not allowed to do this; it requires the admin user",
                    )
            case b"POST", bytes(path) if path.startswith(b"v3%2F"):
                # hraftd.etcd_api checks the keys in the body.
                if user.read or user.role_rights or request.path == _LOGIN_PATH:
                    return
                if self.etcd_users is not None:
                    raise _no_user_name(request)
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

    def record_insecure(self, address: str, missing: str, requests: int = 1) -> None:
        """Count unencrypted or anonymous requests; warn once a day per client."""
        self.insecure_requests += requests
        text = (
            "the client at {address} still connects without {missing}, which works "
            "only with --insecure-too{left_out}"
        )
        write = partial(self._log.warn, text, address=address, missing=missing)
        self._daily.log(address, missing, lambda more: write(left_out=more), first=1)

    def record_plain_password(self, address: str) -> None:
        """Warn that a client sent a password without TLS; warnings are throttled."""
        text = (
            "the client at {address} sent its password unencrypted; switch the "
            "client to https:// and change the password{left_out}"
        )
        write = partial(self._log.warn, text, address=address)
        kind = "password without TLS"
        self._log_throttle.log(
            address, kind, lambda more: write(left_out=more), first=1
        )

    def record_refusal(self, request: AnyRequest) -> None:
        """Log that a request was denied access; these messages are throttled."""
        address = request.address
        user, authorization = request.as_user, _authorization(request)
        has_token = is_token(authorization)
        if user is not None and user.is_known:
            kind = f"permission denied for {user.label}"
        elif _certificate(request) is not None:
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
                reason = self._source.describe(authorization)
            line = b"%b %b" % (request.method, request.path)
            self._log.info(
                "refused {request} from {address}: {reason}{left_out}",
                request=quote_briefly(line.decode("ascii", "replace")),
                address=address,
                reason=reason,
                left_out=left_out,
            )

        self._log_throttle.log(address, kind, write)

    def metrics(self) -> Iterator[Metric]:
        yield CounterMetricFamily(
            "hraftd_insecure_requests",
            "Unencrypted or anonymous requests that were allowed by --insecure-too.",
            value=self.insecure_requests,
        )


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
    """Return whether a user may write ``key``, which may also be a key prefix."""
    if key == MEMBERS:
        # This key decides who may join.
        return user.is_admin
    # The right to etcd leases lets a user hold leases, but not end other users'.
    return user.may_write(key) and (not key.startswith(LEASES) or user.may_write(KEYS))


def _refusal(request: AnyRequest, user: User, what: str) -> Refusal:
    """Return a 403 for a known user, or a 401 for an anonymous request."""
    if not user.is_known:
        return _needs_user(request)
    return Refusal(ErrorCode.NOT_ALLOWED, f"{user.label} {what}")


def _needs_user(request: AnyRequest) -> Refusal:
    message = "authentication required; use -u NAME:PASSWORD"
    if _certificate(request) is not None:
        message += " (the client certificate has been removed, or is not a user's)"
    return _unauthorized(request, message)


def _no_user_name(request: AnyRequest) -> Refusal:
    """Return etcd's error for a request without a user, after which clients log in."""
    # The audit log would skip this status for a read.
    request.only_reads = False
    return Refusal(
        ErrorCode.NOT_AUTHENTICATED, "etcdserver: user name is empty", status=400
    )


def _unauthorized(request: AnyRequest, message: str) -> Refusal:
    """Set the ``WWW-Authenticate`` header, and return a 401 refusal to raise."""
    offer = _TO_BROWSERS if is_browser(request) else _TO_PROGRAMS
    request.setHeader(b"WWW-Authenticate", offer)
    return Refusal(ErrorCode.NOT_AUTHENTICATED, message)


def _certificate(request: AnyRequest) -> bytes | None:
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


def _is_public(path: bytes) -> bool:
    return path in RAW_PROBE_PATHS or segments(path)[0] in _PUBLIC_PATHS


def _authorization(request: AnyRequest) -> bytes | None:
    values = request.requestHeaders.getRawHeaders(b"Authorization")
    # Go's client sends its outdated token along when it asks for a new one.
    if values is None or (request.path == _LOGIN_PATH and any(map(is_token, values))):
        return None
    # Joining duplicate headers gives a value that matches no user.
    return b", ".join(values)
