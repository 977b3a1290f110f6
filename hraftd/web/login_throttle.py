"""
Limits how many passwords a client can guess.

Of each address, a few wrong passwords are answered at once, and then one every few
seconds. In between, the answer is the same for a right password that is short enough to
be guessed. All other passwords always count, so that nobody can lock out their users.
"""

from __future__ import annotations

from math import ceil
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

#: How many wrong passwords of one address are answered at once.
FIRST = 10

#: Seconds in which one more may come.
PAUSE_SECONDS = 6.0

#: How many addresses have limits of their own. When there are more, the rest share one.
MAX_ADDRESSES = 1024


class LoginThrottle:
    """Counts wrong passwords by the addresses that they come from."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        #: By address, the time at which its wrong passwords are forgotten.
        self._forgotten_at: dict[str, float] = {}
        #: The time at which no address has to wait any more.
        self._over_at = 0.0

    @property
    def are_many(self) -> bool:
        """Whether any address has to wait."""
        return self._clock.seconds() < self._over_at

    def wait(self, address: str) -> int:
        """Return the seconds until another guess of an address is answered."""
        left = self._forgotten_at.get(self._key(address), 0.0) - self._clock.seconds()
        return max(0, ceil(left - (FIRST - 1) * PAUSE_SECONDS))

    def add(self, address: str) -> None:
        """Count a wrong password."""
        now = self._clock.seconds()
        key = self._key(address)
        until = max(now, self._forgotten_at.get(key, now)) + PAUSE_SECONDS
        self._forgotten_at[key] = until
        self._over_at = max(self._over_at, until - (FIRST - 1) * PAUSE_SECONDS)

    def _key(self, address: str) -> str:
        """Return what an address is counted by."""
        known = self._forgotten_at
        if address not in known and len(known) >= MAX_ADDRESSES:
            now = self._clock.seconds()
            for old in [each for each, until in known.items() if until <= now]:
                del known[old]
            if len(known) >= MAX_ADDRESSES:
                return ""
        return address
