"""The users of a secure cluster, as a :class:`.authentication.UserSource`."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING
from zlib import crc32

from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily
from twisted.logger import Logger

from hraftd.common.log_throttle import LogThrottle
from hraftd.node.web.access.authentication import (
    authorization_in,
    certificate_in,
    is_public,
    unauthorized,
)
from hraftd.node.web.access.login_throttle import LoginThrottle
from hraftd.security.tokens import Tokens, token_in
from hraftd.security.users import basic_authorization, digest_in
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from prometheus_client.metrics_core import Metric
    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.web.any_request import AnyRequest
    from hraftd.security.credentials import NodeSecurity
    from hraftd.security.users import User
    from hraftd.server.raft_server import RaftServer


class FileUsers:
    """
    Looks users up in the ``users`` file.

    :ivar insecure_requests: how many unencrypted or anonymous requests were served.
    """

    _log = Logger()

    is_replicated = False

    def __init__(
        self,
        security: NodeSecurity,
        server: RaftServer,
        clock: IReactorTime,
        on_throttling: Callable[[], object],
    ) -> None:
        """
        Look users up in the current files of ``security``.

        :param on_throttling: called when the throttling of logins begins. The results
            of :meth:`find_at_once` must then be forgotten.
        """
        self.security = security
        self.insecure_too = security.insecure_too
        self.is_enforced = not security.insecure_too
        self.insecure_requests = 0
        self._on_throttling = on_throttling
        self._throttle = LoginThrottle(clock)
        self._log_throttle = LogThrottle(clock)
        self._daily = LogThrottle(clock, pause=86_400.0)
        # A recovery keeps the original part of the cluster's id.
        self._tokens = Tokens(
            lambda: security.current.users,
            lambda: (server.cluster_id or "").partition(".")[0],
        )

    async def prepare(self, request: AnyRequest, until_fresh: object) -> None:
        """Do nothing, because the file is local and its digests are quick."""

    def must_prepare(self, request: AnyRequest) -> bool:
        return False

    def authenticate(self, request: AnyRequest) -> User | None:
        authorization = authorization_in(request)
        if self._admits_plain(request, authorization) or is_public(request):
            return None
        try:
            user = self._find_throttled(request, authorization)
        except LookupError:
            raise unauthorized(request) from None
        except Refusal:
            if token_in(authorization) is None:
                raise
            # Only a 401 makes a client log in again after its token has expired.
            raise unauthorized(request) from None
        request.is_insecure = user is None
        return user

    def find_again(self, request: AnyRequest) -> User | None:
        if request.as_user is None:
            return None
        return self._find(authorization_in(request), certificate_in(request))

    def find_at_once(
        self, authorization: bytes | None, certificate: bytes | None = None
    ) -> User | None:
        user = self._find(authorization, certificate)
        if user is not None and user.is_guessable and self._throttle.is_throttling:
            raise LookupError
        return user

    async def log_in(self, request: AnyRequest, name: str, password: str) -> bytes:
        header = basic_authorization(f"{name}:{password}")
        if not self._admits_plain(request, header):
            try:
                request.as_user = self._find_throttled(request, header)
            except LookupError:
                raise LookupError(self.describe(header)) from None
        return self._tokens.issue(digest_in(header))

    def _find(
        self, authorization: bytes | None, certificate: bytes | None
    ) -> User | None:
        """Return the user of some credentials, or raise :exc:`LookupError`."""
        users = self.security.current.users
        if authorization is None:
            anonymous = None if self.insecure_too else users.anyone
            return users.by_certificate.get(certificate or b"", anonymous)
        token = token_in(authorization)
        if user := (token and self._tokens.find(token)) or users.find(authorization):
            return user
        raise LookupError

    def _find_throttled(
        self, request: AnyRequest, authorization: bytes | None
    ) -> User | None:
        """Like :meth:`_find`, but count wrong passwords, and refuse too many."""
        throttle = self._throttle
        with suppress(LookupError):
            user = self._find(authorization, certificate_in(request))
            if user is not None and user.is_guessable and request.as_user is None:
                throttle.check(request.address)
            return user
        throttle.check(request.address)
        was_throttling = throttle.is_throttling
        throttle.add(request.address)
        if throttle.is_throttling and not was_throttling:
            self._on_throttling()
        raise LookupError

    def _admits_plain(self, request: AnyRequest, authorization: bytes | None) -> bool:
        """Return whether a request is allowed despite lacking TLS; if so, mark it."""
        if not self.insecure_too or request.isSecure():
            return False
        request.is_insecure = True
        if authorization is not None:
            self._record_plain_password(request.address)
        return True

    def describe(self, authorization: bytes) -> str:
        return self.security.current.users.describe(authorization)

    def record_insecure(self, address: str, missing: str) -> None:
        """Count an unencrypted or anonymous request; warn once a day per client."""
        self.insecure_requests += 1
        text = (
            "the client at {address} still connects without {missing}, which works "
            "only with --insecure-too{left_out}"
        )
        write = partial(self._log.warn, text, address=address, missing=missing)
        self._daily.log(address, missing, lambda more: write(left_out=more), first=1)

    def _record_plain_password(self, address: str) -> None:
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

    def metrics(self) -> Iterator[Metric]:
        yield CounterMetricFamily(
            "hraftd_insecure_requests",
            "Unencrypted or anonymous requests that were allowed by --insecure-too.",
            value=self.insecure_requests,
        )
        users = self.security.current.users
        yield GaugeMetricFamily(
            "hraftd_credentials_checksum",
            "A checksum of the users file and the number of admin passwords.",
            value=crc32(f"{users.version} {users.admin_passwords}".encode()),
        )
