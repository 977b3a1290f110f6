"""
The transcript of a simulation: one line per event, for reading or comparing.

Each line has a time, a subject and a sentence. The subject is the id of a server or the
name of a client; ``*`` is the whole simulation, ``ops`` the operators, ``log`` a line
that a server logged, and ``!`` a violation.

Most transcripts are discarded, so code that would have to format a line checks
:attr:`Transcript.is_open` first.
"""

from __future__ import annotations

import re
from collections import Counter
from typing import TYPE_CHECKING

from attrs import define, field, frozen

if TYPE_CHECKING:
    from hraftd.testing.testbed.clock import World


def shortened(text: str) -> str:
    """Shorten the long runs of dots in ``text``, which are padding in large values."""
    return re.sub(r"\.{4,}", "...", text)


@frozen
class Line:
    #: Seconds since the world began.
    time: float
    who: str
    what: str
    #: The name under which this event was counted; ``None`` if it was not.
    kind: str | None = None

    def __str__(self) -> str:
        return f"{self.time:9.4f}  {self.who:4}  {self.what}"


@define(eq=False)
class Transcript:
    """The event log of one simulation run, with a count of each kind of event."""

    _world: World
    #: Whether lines are kept.
    is_open: bool = False
    said: list[Line] = field(factory=list)
    #: The number of events of each kind, counted even if no lines are kept.
    seen: Counter[str] = field(factory=Counter)
    #: The run's temporary directory. Lines omit it, because its name is random.
    directory: str = ""

    @property
    def lines(self) -> list[str]:
        return list(map(str, self.said))

    def say(self, who: str, what: str, kind: str | None = None) -> None:
        """Add a line to the transcript, if it is enabled."""
        if self.is_open:
            what = shortened(what.replace(self.directory, ""))
            self.said.append(Line(self._world.now, who, what, kind))

    def count(self, kind: str, who: str, what: str) -> None:
        """Add a line to the transcript, and count the event."""
        self.seen[kind] += 1
        self.say(who, what, kind)
