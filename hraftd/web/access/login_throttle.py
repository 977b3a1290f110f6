"""
Limits how many passwords a client can guess.

Each address may try a few wrong passwords without delay, and after that only one
password every few seconds. While an address is throttled, a correct password that is
short enough to be guessed gets the same response as a wrong password, so further
guesses reveal nothing. Correct passwords that are too long to guess are always
accepted, so an attacker cannot lock out users who have long passwords.

For etcd's users, an "address" is a client's address together with a user's name.
"""

from __future__ import annotations

from math import ceil
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

#: How many wrong passwords an address may send before it is throttled.
FIRST = 10

#: Seconds between attempts once an address is throttled.
PAUSE_SECONDS = 6.0

#: How many addresses are tracked separately. Any further addresses share one limit.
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

    def wait(self, address: str) -> int:
        """Return how many seconds an address must wait before its next attempt."""
        left = self._forgotten_at.get(self._key(address), 0.0) - self._clock.seconds()
        return max(0, ceil(left - (FIRST - 1) * PAUSE_SECONDS))

    def add(self, address: str) -> None:
        """Record a failed login from an address."""
        now = self._clock.seconds()
        key = self._key(address)
        until = max(now, self._forgotten_at.get(key, now)) + PAUSE_SECONDS
        self._forgotten_at[key] = until
        self._over_at = max(self._over_at, until - (FIRST - 1) * PAUSE_SECONDS)

    def forgive(self, address: str) -> None:
        """Undo one :meth:`add`, because the password has turned out to be right."""
        if (key := self._key(address)) in self._forgotten_at:
            self._forgotten_at[key] -= PAUSE_SECONDS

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
