"""All that your server can do to the world, and all that the marker sees of it."""

from collections.abc import Sequence
from random import Random
from typing import Protocol

from attrs import frozen

from hraftd.raft.messages import AppendEntries, Entry, RequestVote


@frozen
class Saved:
    """The persistent state of figure 2. The entry with index 1 is ``log[0]``."""

    current_term: int = 0
    voted_for: str | None = None
    log: Sequence[Entry] = ()


class Host(Protocol):
    """The machine of a server. Nothing leaves it until your method has returned."""

    #: Use this instead of the module ``random``, so that every run can be repeated.
    random: Random

    def send(self, peer: str, request: RequestVote | AppendEntries) -> None:
        """
        Send a request. It or its response may be lost, late or repeated.

        An AppendEntries may also lose its last entries, and then gets no response.
        """

    def set_timer(self, seconds: float) -> None:
        """
        Call ``on_timer`` once, after this time. This replaces the previous timer.

        The marker supports 0.01 to 10 seconds.
        """

    def save(self, state: Saved) -> None:
        """Write to the disk, which is all that survives a crash."""

    def apply(self, entry: Entry) -> None:
        """Give the state machine the next entry. After a crash it begins again at 1."""
