"""
The rules of step 7: snapshots (Raft 7, figure 13).

A :class:`.Disk` has the entries that its snapshot stands for, so the earlier steps'
rules judge votes, requests and commits as before. These rules check the snapshots.
"""

from collections.abc import Iterator

from hraftd.course.host import Snapshot
from hraftd.course.judging.commits import Commits
from hraftd.course.judging.rules import Broken
from hraftd.course.judging.turns import (
    Disk,
    Turn,
    has_entry,
    label,
    label_snapshot,
    last_index,
    term_at,
)

RULES = {
    "snapshot": """State Machine Safety (7). A snapshot holds the state after the last
        entry that was applied, with that entry's index and term. Later entries are not
        in the state yet, so they stay in the log.""",
    "compact": """Log compaction (7). A server saves a snapshot together with the log
        that follows it, which begins at last_index + 1. Later saves keep both.""",
    "install": """Durability (figure 13, rules 5 to 8). A follower saves a snapshot
        before it responds, unless it has those entries already.""",
    "late snapshot": """State Machine Safety (figure 13; 7). A snapshot may arrive late
        or twice. It must not replace a state or a snapshot that is further ahead.""",
    "suffix": """Log Matching (figure 13, rules 6 and 7). If a follower has a snapshot's
        last entry, with the same index and term, it keeps the entries after it: a
        leader may count on them. Otherwise it discards its whole log.""",
}

_POSITIONS = """After a compaction, log[0] has the index last_index + 1, and only the
    snapshot knows the term of the entry before it. Earlier entries are committed, so
    they match any leader's."""

_LOADING = """After a crash, the state machine is empty until the snapshot is loaded.
    After any load, the next entry to apply is last_index + 1 (7)."""

_AFFECTED_BY_LOADING = ("snapshot", "install", "late snapshot", "error", "progress")

#: What a snapshot means for the rules of the earlier steps.
_REMINDERS = {
    "up-to-date": """If the log is empty, its last entry is the snapshot's last_index
        and last_term (7).""",
    **dict.fromkeys(("order", "follow"), _LOADING),
    "progress": f"""A follower that needs a discarded entry gets the snapshot, and then
        the entries after it (7). {_POSITIONS}""",
    **dict.fromkeys(("request", "prev", "conflict", "error"), _POSITIONS),
}


def state_after(index: int) -> bytes:
    """Return the data of the examiner's state machine, after so many entries."""
    return b"the state after entry %d" % index if index else b""


def reminders(rule: str, disks: dict[str, Disk], has_crash: bool) -> Iterator[str]:
    """Yield what to remember about a broken rule, if a culprit has a snapshot."""
    if not any(disk.saved.snapshot.last_index for disk in disks.values()):
        return
    if rule in _REMINDERS:
        yield _REMINDERS[rule]
    if has_crash and rule in _AFFECTED_BY_LOADING:
        yield _LOADING


class SnapshotRules:
    """Checks each snapshot that a server saves, sends, receives or loads."""

    def __init__(self, commits: Commits) -> None:
        self._commits = commits

    def check(self, turn: Turn, old: Disk) -> None:
        """Raise :exc:`Broken` if a turn, which began with ``old``, breaks a rule."""
        me = turn.event.server
        for verb, snapshot in snapshots_in(turn, old):
            self._check_label(f"{me} {verb} a {label_snapshot(snapshot)}", snapshot)
        self._check_loads(me, turn)
        if turn.disk is not old:
            _check_save(me, old, turn.disk)
        if turn.event.kind == "compact":
            self._check_compaction(me, old, turn.disk)
        elif turn.event.kind == "InstallSnapshot":
            _check_installation(me, turn, old)

    def _check_label(self, action: str, snapshot: Snapshot) -> None:
        """Check that a snapshot's index and term are those of its data."""
        log = self._commits.log
        states = [state_after(index) for index in range(len(log) + 1)]
        if snapshot.data not in states:
            raise Broken("snapshot", f"{action}, whose data is not from the host.")
        index = states.index(snapshot.data)
        term = log[index - 1].term if index else 0
        if (snapshot.last_index, snapshot.last_term) != (index, term):
            state = f"the state after {index}t{term}" if index else "empty"
            raise Broken(
                "snapshot", f"{action}, but its data is {state}.", "on_compact"
            )

    def _check_loads(self, me: str, turn: Turn) -> None:
        """Check that no snapshot moves the state machine backwards."""
        is_restart = turn.event.kind == "crash"
        index = 0 if is_restart else self._commits.last_applied[me]
        for applied in turn.applied:
            if isinstance(applied, Snapshot) and applied.last_index < index:
                action = f"{me} loads a {label_snapshot(applied)}"
                reason = f"{action}, although its state machine is at entry {index}."
                raise Broken("late snapshot", reason)
            index = last_index(applied)

    def _check_compaction(self, me: str, old: Disk, new: Disk) -> None:
        """Check that a server has saved the given state, and has lost nothing."""
        applied = self._commits.last_applied[me]
        if new.saved.snapshot.last_index < applied:
            reason = f"{me} has not saved a snapshot through entry {applied}."
            raise Broken("compact", reason, "save")
        if lost := old.log[len(new.log) :]:
            reason = f"{me} discards {label(*lost)}, which its snapshot does not cover."
            raise Broken("snapshot", reason)


def snapshots_in(turn: Turn, old: Disk) -> Iterator[tuple[str, Snapshot]]:
    """Yield each snapshot that a turn brings forth, after the verb for it."""
    if turn.disk.saved.snapshot is not old.saved.snapshot:
        yield "saves", turn.disk.saved.snapshot
    for sent in turn.sent:
        if sent.kind == "InstallSnapshot":
            yield "sends", sent.request.snapshot
    for applied in turn.applied:
        if isinstance(applied, Snapshot):
            yield "loads", applied


def _check_save(me: str, old: Disk, new: Disk) -> None:
    """Check that a snapshot and a log fit together, and replace nothing newer."""
    snapshot = new.saved.snapshot
    previous = old.saved.snapshot
    if snapshot.last_index < previous.last_index:
        if not snapshot.last_index:
            reason = f"{me} saves its state without its {label_snapshot(previous)}."
            raise Broken("compact", reason, "save", "restore")
        reason = f"{me} saves a {label_snapshot(snapshot)} over a newer one."
        raise Broken("late snapshot", reason)
    for index, entry in enumerate(new.saved.log, snapshot.last_index + 1):
        if entry.index != index:
            reason = f"{me} saves {label(entry)} where entry {index} belongs."
            raise Broken("compact", reason)


def _check_installation(me: str, turn: Turn, old: Disk) -> None:
    """Check what a follower makes of a leader's snapshot (figure 13)."""
    request = turn.reply.request
    new = turn.disk
    index = request.snapshot.last_index
    term = request.snapshot.last_term
    if request.term < old.current_term:
        if turn.applied or new.saved.snapshot != old.saved.snapshot:
            action = f"{me}, in term {old.current_term}, installs a snapshot"
            raise Broken("stale", f"{action} from term {request.term}.")
        return
    if turn.reply.is_yes and term_at(new, index) != term:
        reason = (
            f"{me} says yes, but has saved neither the snapshot nor {index}t{term}."
        )
        raise Broken("install", reason)
    kept = [entry for entry in new.log[index:] if has_entry(old, entry)]
    if term_at(old, index) == term:
        if lost := old.log[len(new.log) :]:
            reason = f"{me} deletes {label(*lost)}, although it had {index}t{term}."
            raise Broken("suffix", reason)
    elif kept and term_at(new, index) == term:
        instead = f"{index}t{term_at(old, index)} instead of {index}t{term}"
        raise Broken("suffix", f"{me} keeps {label(*kept)}, although it had {instead}.")
