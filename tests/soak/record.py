"""The record of one writer's keys, which decides whether a write was lost."""

from math import inf
from typing import TYPE_CHECKING

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Mapping

#: Seconds for which a write without an acknowledgement may still take effect. This is
#: far longer than any node holds a request.
IN_DOUBT_SECONDS = 120.0


@frozen
class Write:
    key: str
    #: A value that no other write has, or ``None`` for a delete.
    value: str | None
    #: The earliest time at which the key may expire.
    expires: float = inf

    def explains(self, found: str | None, now: float) -> bool:
        """Return whether the key can have this value if this was its last write."""
        return found == self.value or (found is None and now >= self.expires)


class Record:
    """
    The last acknowledged write of each key that only one writer uses.

    Deleted keys are forgotten, so the record is no larger than the live data. A lost
    delete still shows, as a key that no write explains.
    """

    def __init__(self) -> None:
        self.live: dict[str, Write] = {}
        #: The writes without an acknowledgement, and when each was given up.
        self._in_doubt: dict[str, list[tuple[Write, float]]] = {}

    def acknowledge(self, write: Write) -> None:
        if write.value is None:
            self.live.pop(write.key, None)
        else:
            self.live[write.key] = write

    def doubt(self, write: Write, now: float) -> None:
        """Allow a write to take effect once, even after later writes."""
        self._in_doubt.setdefault(write.key, []).append((write, now))

    def check(self, stored: Mapping[str, str], now: float) -> list[str]:
        """Compare a linearizable read of all keys with the record; describe losses."""
        lost = []
        for key in self.live.keys() | stored.keys():
            found = stored.get(key)
            expected = self.live.get(key) or Write(key, None)
            if not (expected.explains(found, now) or self._settle(key, found, now)):
                lost.append(f"{key} should be {expected.value!r}, but is {found!r}")
            elif found is None:
                self.live.pop(key, None)
        self._in_doubt = {
            key: doubts
            for key, doubts in self._in_doubt.items()
            if now - doubts[-1][1] < IN_DOUBT_SECONDS
        }
        return lost

    def _settle(self, key: str, found: str | None, now: float) -> bool:
        """Acknowledge a write in doubt that explains a value, if there is one."""
        doubts = self._in_doubt.get(key, [])
        for write, since in doubts:
            if write.explains(found, now):
                doubts.remove((write, since))
                if not doubts:
                    del self._in_doubt[key]
                self.acknowledge(write)
                return True
        return False
