"""The users of a secure cluster, as a :class:`.authentication.UserSource`."""

from __future__ import annotations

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
from hraftd.node.web.access.second_check import SecondCheck
from hraftd.security.adoption import changed_names
from hraftd.security.grammar import ROLE
from hraftd.security.tokens import Tokens, token_in
from hraftd.security.users import ADMIN, basic_authorization, digest_in
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, unavailable

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from prometheus_client.metrics_core import Metric
    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.security.credentials import NodeSecurity
    from hraftd.security.users import User
    from hraftd.server.raft_server import RaftServer


class _Suspended(LookupError):
    """The credentials are valid, but this node's file has changed their user."""


class FileUsers:
    """
    Looks users up in the text of a ``users`` file: the cluster's, or else the node's.

    :ivar second_check: decides when the node has to catch up first.
    :ivar insecure_requests: how many unencrypted or anonymous requests were served.
    """

    _log = Logger()

    is_replicated = False

    def __init__(
        self,
        security: NodeSecurity,
        gateway: Gateway,
        server: RaftServer,
        clock: IReactorTime,
        on_throttling: Callable[[], object],
    ) -> None:
        """
        Make ``security`` follow the users in the gateway's store.

        :param on_throttling: called when the throttling of logins begins. The results
            of :meth:`find_at_once` must then be forgotten.
        """
        self.security = security
        self.second_check = SecondCheck(gateway, security)
        self._server = server
        self._store = store = gateway.store
        self.insecure_too = security.insecure_too
        self.is_enforced = not security.insecure_too
        self.insecure_requests = 0
        self._on_throttling = on_throttling
        self._throttle = LoginThrottle(clock)
        self._log_throttle = LogThrottle(clock)
        self._daily = LogThrottle(clock, pause=86_400.0)
        self._tokens = Tokens(lambda: security.current.users, self._token_salt)
        #: The cluster's users that are in effect.
        self._stored = store.users
        if store.users is not None:
            security.follow_cluster((store.users.text, store.users.file_text))
        store.on_users_change = self._follow_store
        gateway.user_check.look_up_with(self._with_credential)

    def _follow_store(self) -> None:
        """Put the store's users into effect, and log who has changed which."""
        before, stored = self._stored, self._store.users
        self._stored = stored
        if stored is None:
            self.security.follow_cluster(None)
            return
        self.security.follow_cluster((stored.text, stored.file_text))
        if stored.revision != (0 if before is None else before.revision) + 1:
            self._log.info("loaded revision {n} of the users", n=stored.revision)
            return
        earlier = stored.file_text if before is None else before.text
        users, roles = changed_names(earlier, stored.text)
        self._log.info(
            "{author} made revision {n} of the users, which changes {names}",
            author=stored.author,
            n=stored.revision,
            names=", ".join([*users, *(ROLE + it for it in roles)]) or "nobody",
        )

    def _token_salt(self) -> str:
        # A recovery keeps the original part of the cluster's id.
        salt = (self._server.cluster_id or "").partition(".")[0]
        if self._stored is not None and self.security.short_password:
            # Tokens leave that password out, and a backup has all their other inputs.
            return salt + self._stored.token_secret
        return salt

    def _with_credential(self, credential: str | bytes) -> User | None:
        user = self.security.current.users.with_credential(credential)
        return None if user is None or user.name in self.security.suspended else user

    async def prepare(self, request: AnyRequest, until_fresh: object) -> None:
        """Do nothing, because digests are quick; see :mod:`.second_check`."""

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
        except Refusal as refusal:
            if token_in(authorization) is None or refusal.status == 503:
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
        has_caught_up = name == ADMIN
        while not self._admits_plain(request, header):
            denial: Exception
            try:
                request.as_user = self._find_throttled(request, header)
                break
            except LookupError:
                denial = LookupError(self.describe(header))
            except Refusal as refusal:
                denial = refusal
            if has_caught_up or not await self.second_check.catch_up():
                raise denial
            has_caught_up = True
        return self._tokens.issue(digest_in(header))

    def _find(
        self, authorization: bytes | None, certificate: bytes | None
    ) -> User | None:
        """Return the user of some credentials, or raise :exc:`LookupError`."""
        users = self.security.current.users
        if authorization is None:
            anonymous = None if self.insecure_too else users.anyone
            user = users.by_certificate.get(certificate or b"", anonymous)
        else:
            token = token_in(authorization)
            user = (token and self._tokens.find(token)) or users.find(authorization)
            if user is None:
                raise LookupError
        if user is not None and user.name in self.security.suspended:
            raise _Suspended
        return user

    def _find_throttled(
        self, request: AnyRequest, authorization: bytes | None
    ) -> User | None:
        """Like :meth:`_find`, but count wrong passwords, and refuse too many."""
        throttle = self._throttle
        try:
            user = self._find(authorization, certificate_in(request))
        except _Suspended:
            raise unavailable(
                ErrorCode.NOT_READY,
                "this node's users file differs from the cluster's for this user; the "
                "administrator can find out more with hraftd status",
            ) from None
        except LookupError:
            pass
        else:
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
            "A checksum of the users and the number of admin passwords.",
            value=crc32(f"{users.version} {users.admin_passwords}".encode()),
        )
