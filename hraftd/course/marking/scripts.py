"""
Situations that random faults reach too rarely, or only for some styles of solution.

Each script begins once the server a leads, and the founders have applied a command.
"""

from collections.abc import Callable
from itertools import product

from attrs import frozen

from hraftd.course.judging.rules import (
    COMMIT_RULE_STEP,
    MEMBERSHIP_STEP,
    READ_STEP,
    REPAIR_STEP,
    SNAPSHOT_STEP,
)
from hraftd.course.marking.cluster import Cluster
from hraftd.course.marking.director import Director

_Lines = Callable[..., None]


@frozen
class Script:
    """One variation of a situation, and the first step that can handle it."""

    step: int
    #: Whether there are five servers, or four founders, instead of three.
    is_large: bool
    lines: _Lines
    options: dict[str, object]

    def play(self, cluster: Cluster) -> None:
        director = Director(cluster)
        others = "".join(cluster.founders[1:])
        director.elect("a", others)
        director.write("a", others)
        self.lines(director, **self.options)


SCRIPTS: list[Script] = []


def _script(
    step: int, is_large: bool = False, **choices: tuple[object, ...]
) -> Callable[[_Lines], None]:
    """Register a function, for each combination of the choices for its arguments."""

    def register(lines: _Lines) -> None:
        for values in product(*choices.values()):
            options = dict(zip(choices, values, strict=True))
            SCRIPTS.append(Script(step, is_large, lines, options))

    return register


@_script(REPAIR_STEP)
def _longer_but_older_log(director: Director) -> None:
    """Let a former leader campaign with more entries than c has, but older ones."""
    director.write("a", "", commands=3)
    director.elect("b", "c")
    director.write("b", "c")
    director.elect("a", "c")


@_script(COMMIT_RULE_STEP)
def _figure_8(director: Director) -> None:
    """Bring an old entry to a majority, while c could still overwrite it."""
    director.write("a", "", commands=2)
    director.elect("c", "b")
    director.write("c", "")
    director.elect("a", "b")
    director.replicate("a", "b")


@_script(COMMIT_RULE_STEP, is_large=True)
def _confirmations_of_an_earlier_term(director: Director) -> None:
    """Re-elect a leader, after the entries that b confirmed have been overwritten."""
    director.write("a", "b", commands=4)
    confirmations = director.replicate("a", "b", "AppendEntriesResponse")
    director.elect("c", "de")
    director.write("c", "ade")
    director.elect("a", "de")
    director.write("a", "d", commands=4)
    director.deliver(confirmations)


@_script(READ_STEP, commands=(0, 1))
def _read_at_a_replaced_leader(director: Director, commands: int) -> None:
    """Give an old leader a read, late confirmations, and its successor's entries."""
    director.play("command", "a" * commands)
    confirmations = director.replicate("a", "bc", "AppendEntriesResponse")
    director.elect("b", "c")
    director.write("b", "c", commands=2)
    director.play("read", "a")
    director.deliver(confirmations)
    director.replicate("b", "a")


@_script(SNAPSHOT_STEP, followers=("", "b"))
def _late_snapshot_response(director: Director, followers: str) -> None:
    """Let the leader's log, or its snapshot, grow before c confirms a snapshot."""
    director.write("a", "b")
    director.play("compact", "a")
    responses = director.replicate("a", "c", "InstallSnapshotResponse")
    director.write("a", followers)
    director.play("compact", "a")
    director.deliver([message for message in responses if message.response])


@_script(SNAPSHOT_STEP, crashes=("", "c"), compacts=("", "c"))
def _overtaken_snapshot(director: Director, crashes: str, compacts: str) -> None:
    """Deliver a snapshot after the entries that it covers, and after later ones."""
    entries = director.write("a", "b")
    director.play("compact", "a")
    snapshots = director.replicate("a", "c", "InstallSnapshot")
    director.deliver(entries)
    director.replicate("a", "bc", "InstallSnapshot")
    director.write("a", "bc")
    director.play("compact", compacts)
    director.play("crash", crashes)
    director.deliver(snapshots)


@_script(SNAPSHOT_STEP, compacts=("a", "b"))
def _conflict_near_a_snapshot(director: Director, compacts: str) -> None:
    """End a snapshot before a former leader's uncommitted entries, or among them."""
    director.write("a", "", commands=4)
    director.elect("b", "c")
    director.write("b", "c")
    director.play("compact", compacts)
    director.replicate("b", "a")


@_script(SNAPSHOT_STEP)
def _snapshot_of_an_earlier_term(director: Director) -> None:
    """Let c ask a voter whose log is all compacted, and then get an old snapshot."""
    director.write("a", "b")
    director.play("compact", "ab")
    snapshots = director.replicate("a", "c", "InstallSnapshot")
    director.elect("c", "b")
    director.deliver(snapshots)
    director.elect("b", "c")
    director.play("compact", "b")


@_script(SNAPSHOT_STEP)
def _refused_snapshot(director: Director) -> None:
    """Let c refuse an old leader's snapshot, before and after its re-election."""
    director.write("a", "b")
    director.play("compact", "a")
    snapshots = director.replicate("a", "c", "InstallSnapshot")
    director.elect("b", "c")
    director.replicate("a", "c")
    director.elect("a", "c")
    director.deliver(snapshots)
    director.replicate("a", "c", "InstallSnapshot")


@_script(MEMBERSHIP_STEP, is_large=True, crashes=("", "a"))
def _leaving_leader_is_needed(director: Director, crashes: str) -> None:
    """Let only a server win that has removed itself (dissertation 4.2.2)."""
    director.play("remove", "a", subject="a")
    director.replicate("a", "")
    director.play("crash", crashes)
    director.elect("c", "a")
    director.play("leave", "d")


@_script(MEMBERSHIP_STEP, compacts=("", "d"))
def _unknown_candidate_is_needed(director: Director, compacts: str) -> None:
    """Let only d win, with the vote of c, which has not heard of it."""
    director.play("add", "a", subject="d")
    director.replicate("a", "bd")
    director.write("a", "d")
    director.play("compact", compacts)
    director.play("leave", "a")


@_script(MEMBERSHIP_STEP, compacts=("", "bc"))
def _unaware_voter_is_needed(director: Director, compacts: str) -> None:
    """Make every majority depend on d, which has not heard that it is a member."""
    director.play("add", "a", subject="d")
    director.replicate("a", "bc")
    director.play("compact", compacts)
    director.play("leave", "a")


@_script(MEMBERSHIP_STEP, removed=("a", "b"))
def _removed_server_does_not_count(director: Director, removed: str) -> None:
    """Offer a commit and an election to two servers that are no longer a majority."""
    entries = director.write("a", "")
    director.play("remove", "a", subject=removed)
    director.deliver([message for message in entries if message.receiver == "b"])
    director.replicate("a", "b")
    director.play("crash", "a")
    director.elect("a", "b")


@_script(MEMBERSHIP_STEP, is_large=True, compacts=("", "b"))
def _overwritten_change(director: Director, compacts: str) -> None:
    """Give a candidate the majority of a configuration that it has deleted."""
    director.play("remove", "a", subject="d")
    director.replicate("a", "")
    director.elect("b", "cd")
    director.write("b", "cd")
    director.play("compact", compacts)
    director.replicate("b", "a")
    director.elect("a", "c")


@_script(MEMBERSHIP_STEP, crashes=("", "c"))
def _change_within_a_snapshot(director: Director, crashes: str) -> None:
    """Tell c about d in a snapshot, and then give it a majority of the founders."""
    director.play("add", "a", subject="d")
    director.replicate("a", "bd")
    director.play("compact", "a")
    director.replicate("a", "c")
    director.play("crash", crashes)
    director.elect("c", "b")


@_script(MEMBERSHIP_STEP)
def _changes_too_early(director: Director) -> None:
    """Ask for a compaction, and for further changes, while a change is pending."""
    director.play("add", "a", subject="d")
    director.play("compact", "a")
    director.play("add", "a", subject="e")
    director.elect("b", "c")
    director.write("b", "")
    director.play("remove", "b", subject="a")
