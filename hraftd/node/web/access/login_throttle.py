"""
Limits how many passwords a client can guess.

Each address may try a few wrong passwords without delay, and after that only one
password every few seconds. While an address is throttled, a correct password that is
short enough to be guessed gets the same response as a wrong password, so further
guesses reveal nothing. A secure cluster always accepts a correct password that is too
long to guess, so an attacker cannot lock out users who have long passwords.

People choose the passwords of etcd's users, so all of those count as guessable. They
are counted for each user, or any client could lock out every user at its address.
"""

from __future__ import annotations

from math import ceil
from typing import TYPE_CHECKING

from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Iterator

    from twisted.internet.interfaces import IReactorTime

#: How many wrong passwords an address may send before it is throttled.
FIRST = 10

#: Seconds between attempts once an address is throttled.
LOGIN_INTERVAL_SECONDS = 6.0

#: For how many of etcd's users an address may use up its wrong passwords before all of
#: its logins are throttled. Otherwise one client could keep the node hashing.
USERS_PER_ADDRESS = 10

#: How many addresses, and users at addresses, are tracked. Any others share one limit.
MAX_ADDRESSES = 1024


class LoginThrottle:
    """Counts wrong passwords by client address."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        #: For each address, the time at which its failed attempts are forgotten.
        self._forgotten_at: dict[str, float] = {}
        #: The time after which no address is throttled.
        self._over_at = 0.0

    @property
    def is_throttling(self) -> bool:
        """Whether any address is currently throttled."""
        return self._clock.seconds() < self._over_at

    def wait(self, address: str, user: str | None = None, pending: int = 0) -> int:
        """
        Return how many seconds an address must wait before its next attempt.

        :param pending: how many further attempts to count as if they had failed.
        """
        now = self._clock.seconds()
        left = max(
            max(0.0, self._forgotten_at.get(key, now) - now) + pending * seconds
            for key, seconds in self._costs(address, user)
        )
        return max(0, ceil(left - (FIRST - 1) * LOGIN_INTERVAL_SECONDS))

    def check(self, address: str, user: str | None = None) -> None:
        """Raise ``Refusal`` if an address must wait, even with the right password."""
        if seconds := self.wait(address, user):
            raise Refusal(
                ErrorCode.LOGIN_THROTTLED,
                f"too many wrong passwords from this address; try again in {seconds} s",
                retry_after=seconds,
            )

    def add(self, address: str, user: str | None = None) -> None:
        """Record a failed login from an address, possibly as one of etcd's users."""
        now = self._clock.seconds()
        for key, seconds in self._costs(address, user):
            until = max(now, self._forgotten_at.get(key, now)) + seconds
            self._forgotten_at[key] = until
            self._over_at = max(
                self._over_at, until - (FIRST - 1) * LOGIN_INTERVAL_SECONDS
            )

    def _costs(self, address: str, user: str | None) -> Iterator[tuple[str, float]]:
        """Yield each key that a failed login counts against, and for how long."""
        if user is None:
            yield self._key(address), LOGIN_INTERVAL_SECONDS
        else:
            yield self._key(f"{address} {user}"), LOGIN_INTERVAL_SECONDS
            yield self._key(address), LOGIN_INTERVAL_SECONDS / USERS_PER_ADDRESS

    def _key(self, address: str) -> str:
        """Return the key used to count an address's failed logins."""
        known = self._forgotten_at
        if address not in known and len(known) >= MAX_ADDRESSES:
            now = self._clock.seconds()
            for old in [each for each, until in known.items() if until <= now]:
                del known[old]
            if len(known) >= MAX_ADDRESSES:
                return ""
        return address
