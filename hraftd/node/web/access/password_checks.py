"""
Verifies the passwords of etcd's users, within the limits of :mod:`.login_throttle`.

Hashing is slow, so the results are remembered. That a password has to be hashed then
already shows that it is not the remembered one. Hence the rule: *a password is looked
at only if the throttle would allow it even if all of its address's pending attempts
failed.* Otherwise it waits for them. Only passwords that have failed cause a refusal.
"""

from __future__ import annotations

import hmac
from collections import Counter, OrderedDict
from secrets import token_bytes
from typing import TYPE_CHECKING, NamedTuple

from twisted.internet.defer import Deferred

from hraftd.node.web.access.login_throttle import LoginThrottle
from hraftd.security import passwords

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hraftd.node.web.access.hashing_queue import HashingQueue

#: How many wrong passwords are remembered. An older one counts as a new guess.
_MAX_REJECTED = 4096


class Login(NamedTuple):
    """A name and a password."""

    name: str
    password: bytes

    def __repr__(self) -> str:
        return "<login>"


class _Attempts(NamedTuple):
    """The overlapping attempts with one password, which share its hashing."""

    #: Each counts once, even if its clients have stopped waiting.
    addresses: set[str]
    waiters: dict[Deferred[None], None]


class PasswordChecks:
    """One node's pending attempts, and its remembered results."""

    def __init__(
        self, hash_of: Callable[[str], str], hashing: HashingQueue, clock: IReactorTime
    ) -> None:
        """:param hash_of: returns a user's current hash; empty if there is none."""
        self._hash_of = hash_of
        self._hashing = hashing
        self._clock = clock
        self._throttle = LoginThrottle(clock)
        self._digest_key = token_bytes()
        #: For each user, a quick digest of the last correct password and its hash.
        self._verified: dict[str, bytes] = {}
        #: The digests of wrong passwords, which forgotten clients keep sending, oldest
        #: first. Each is kept with its address, so that no other can test for it.
        self._rejected: OrderedDict[tuple[str, bytes], None] = OrderedDict()
        #: The attempts that are being hashed, by digest; and their number, by address.
        self._attempts: dict[bytes, _Attempts] = {}
        self._pending = Counter[str]()
        #: The attempts that wait for those, by address, each with its user's name.
        self._queues: dict[str, OrderedDict[Deferred[None], str]] = {}

    def keep_only(self, names: Iterable[str]) -> None:
        """Forget the passwords of all other users."""
        for name in self._verified.keys() - names:
            del self._verified[name]

    def is_verified(self, login: Login) -> bool:
        """Return whether :meth:`verify` has found a password to be the current one."""
        return hmac.compare_digest(
            self._digest(login), self._verified.get(login.name, b"")
        )

    async def verify(self, login: Login, address: str) -> None:
        """
        Wait until :meth:`is_verified` can judge a password.

        :raises Refusal: if the address is throttled, or too many hashes are waiting.
        """
        # This comes first, so that not even its timing depends on the password.
        if self._must_wait(address, login.name):
            queue = self._queues.setdefault(address, OrderedDict())
            admitted = Deferred[None](queue.__delitem__)
            queue[admitted] = login.name
            await admitted
        self._throttle.check(address, login.name)
        # The password may be set again meanwhile, possibly to the same text.
        while (
            self._hash_of(login.name)
            and not self.is_verified(login)
            and (address, self._digest(login)) not in self._rejected
        ):
            await self._hash(login, address)

    def _must_wait(self, address: str, name: str) -> bool:
        """Return whether the throttle's verdict depends on pending attempts."""
        pending = self._pending[address]
        wait = self._throttle.wait
        return bool(
            pending and wait(address, name, pending) and not wait(address, name)
        )

    def _hash(self, login: Login, address: str) -> Deferred[None]:
        digest = self._digest(login)
        is_first = digest not in self._attempts
        attempts = self._attempts.setdefault(digest, _Attempts(set(), {}))
        if address not in attempts.addresses:
            attempts.addresses.add(address)
            self._pending[address] += 1
        hashed = Deferred[None](attempts.waiters.pop)
        attempts.waiters[hashed] = None
        if is_first:
            password_hash = self._hash_of(login.name)
            running = self._hashing.run(
                passwords.matches, login.password, password_hash
            )
            if running.called:
                # The queue is full. Resuming other attempts from here would recurse.
                running.pause()
                self._clock.callLater(0, running.unpause)
            running.addBoth(self._record, login.name, digest)
        return hashed

    def _record(self, outcome: bool | Failure, name: str, digest: bytes) -> None:
        """Count a result, and resume the attempts that have waited for it."""
        addresses, waiters = self._attempts.pop(digest)
        self._pending -= Counter(addresses)
        for address in sorted(addresses):
            if outcome is True:
                self._verified[name] = digest
            else:
                # A full queue counts too, or guesses would be free while it is full.
                self._throttle.add(address, name)
            if outcome is False:
                self._rejected[address, digest] = None
        while len(self._rejected) > _MAX_REJECTED:
            self._rejected.popitem(last=False)
        for waiter in list(waiters):
            # Resuming one request may cancel another.
            if waiter in waiters:
                waiter.callback(None if isinstance(outcome, bool) else outcome)
        for address in sorted(addresses):
            self._resume(address)

    def _resume(self, address: str) -> None:
        """Let an address's queued attempts proceed, until one has to wait again."""
        queue = self._queues.get(address)
        while queue and not self._must_wait(address, next(iter(queue.values()))):
            queue.popitem(last=False)[0].callback(None)
        if not self._queues.get(address):
            self._queues.pop(address, None)

    def _digest(self, login: Login) -> bytes:
        text = repr((login.name, self._hash_of(login.name), login.password))
        return hmac.digest(self._digest_key, text.encode(), "sha256")
