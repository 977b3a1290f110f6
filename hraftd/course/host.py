"""All that your server can do to the world, and all that the examiner sees of it."""

from collections.abc import Iterable, Sequence
from random import Random
from typing import Protocol

from attrs import field, frozen

from hraftd.raft.messages import AppendEntries, Entry, NoOp, RequestVote


def _names(names: Iterable[str]) -> frozenset[str]:
    if isinstance(names, str):
        raise TypeError(f"members must be a set of names, not {names!r}")
    return frozenset(names)


@frozen
class Snapshot:
    """Step 7: the state machine's ``data`` after an entry. Index 0 means no entry."""

    last_index: int = 0
    last_term: int = 0
    data: bytes = b""
    #: Step 8: the configuration as of that entry, which the other fields determine.
    members: frozenset[str] = field(default=frozenset(), converter=_names, eq=False)


@frozen
class InstallSnapshot:
    """Step 7: the request of figure 13, with the whole snapshot in one piece."""

    term: int
    leader_id: str
    snapshot: Snapshot


@frozen
class InstallSnapshotResponse:
    """Step 7: with the request's term, it confirms the entries of the snapshot."""

    term: int


@frozen
class Configuration(NoOp):
    """Step 8: a payload that names the servers. It is a no-op for the state machine."""

    members: frozenset[str] = field(converter=_names)


Request = RequestVote | AppendEntries | InstallSnapshot


@frozen
class Saved:
    """
    The persistent state of figure 2.

    The entry with index 1 is ``log[0]``. From step 7 on, the log begins right after the
    snapshot.
    """

    current_term: int = 0
    voted_for: str | None = None
    log: Sequence[Entry] = ()
    snapshot: Snapshot = Snapshot()


class Host(Protocol):
    """The machine of a server. Nothing leaves it until your method has returned."""

    #: Use this instead of the module ``random``, so that every run can be repeated.
    random: Random

    def send(self, peer: str, request: Request) -> None:
        """
        Send a request. It or its response may be lost, late or repeated.

        The peer's method returns a response, and you get it together with the very
        object that you sent. An AppendEntries may also lose its last entries, and then
        gets no response.
        """

    def set_timer(self, seconds: float) -> None:
        """
        Call ``on_timer`` once, after this time. This replaces the previous timer.

        The examiner supports 0.01 to 10 seconds. Its time is simulated, so a server
        must not rely on a real clock.
        """

    def save(self, state: Saved) -> None:
        """
        Write to the disk, which is all that survives a crash.

        The examiner sees your term, vote and log only here, so save from step 1 on.
        """

    def apply(self, entry: Entry) -> None:
        """Give the state machine the next entry. After a crash it begins again at 1."""

    def load(self, snapshot: Snapshot) -> None:
        """Step 7: replace the state machine. The next entry follows the snapshot."""
