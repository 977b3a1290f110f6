"""
Simulations with one deliberately planted bug, for ``hraftd dev --puzzle``.

The page replays the history up to the point where a check failed, and asks which rule
of Raft the servers broke.
"""

from __future__ import annotations

import re
import sys
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from attrs import frozen

from hraftd.raft.configuration import Configuration
from hraftd.raft.consensus import ConsensusModule
from hraftd.raft.leader import Leader
from hraftd.raft.log import Log
from hraftd.raft.messages import RequestVote
from hraftd.simulator.page import write_page
from hraftd.simulator.recording import Recording
from hraftd.simulator.runs import silence
from hraftd.simulator.schedule import Schedule, ScheduleFailed

if TYPE_CHECKING:
    from collections.abc import Callable

#: The faults to inject. With more kinds, the cause would be too hard to spot.
_FAULTS = ("kill", "partition", "isolate leader")


@frozen
class Puzzle:
    """A planted bug, with settings that expose it and an explanation."""

    #: The rule that the servers break, with its section in the paper.
    rule: str
    #: The class and the methods that are replaced.
    where: type
    wrong: dict[str, Any]
    #: A regular expression for the violation that best shows this bug, and the
    #: replacement template that explains it to a student.
    shown: str
    explanation: str
    #: The first seed to try, which is known to expose the bug.
    seed: int
    servers: int = 3


def _forgetful(name: str) -> Callable[..., Any]:
    """Wrap a method so that the server forgets the vote it has already cast."""
    right = getattr(ConsensusModule, name)

    def wrong(core: ConsensusModule, request: object) -> object:
        before = core.current_term, core.voted_for
        if isinstance(request, RequestVote):
            core.voted_for = None
        answer = right(core, request)
        if (core.current_term, core.voted_for) == (before[0], None):
            core.voted_for = before[1]
        return answer

    return wrong


def _commit_old_terms(leader: Leader) -> None:
    server = leader._server
    configuration = server.log.configuration
    matched = [leader.match_index(voter.id) or 0 for voter in configuration.voters]
    server.commit_to(sorted(matched, reverse=True)[configuration.majority - 1])


PUZZLES = (
    Puzzle(
        "A server votes only once in a term (Raft 5.2)",
        ConsensusModule,
        {name: _forgetful(name) for name in ("handle", "why_no_vote")},
        r"(s\d) went from (term \d+) with a vote for (s\d) to .* vote for (s\d)",
        r"In \2, \1 had voted for \3, and now it has voted for \4, too.",
        seed=66,
        servers=5,
    ),
    Puzzle(
        "A server never votes for a candidate with a less up-to-date log (Raft 5.4.1)",
        Log,
        {"is_up_to_date": lambda *_: True},
        r"(s\d) leads (term \d+) without entry (\d+) of term \d+, which is committed",
        r"Entry \3 was committed, but \1 does not have it. The others voted for \1 all "
        r"the same, and now it leads \2.",
        seed=2,
    ),
    Puzzle(
        "A leader needs votes from more than half of the servers (Raft 5.2)",
        Configuration,
        {
            "is_majority": lambda configuration, servers: (
                2 * len(configuration.voter_ids & servers)
                >= len(configuration.voter_ids)
            )
        },
        r"(s\d) and (s\d) were both elected in (term \d+)",
        r"\1 and \2 were both elected in \3: two votes out of four were enough.",
        seed=103,
        servers=4,
    ),
    Puzzle(
        "A leader counts replicas only for entries from its own term (Raft 5.4.2)",
        Leader,
        {"advance_commit_index": _commit_old_terms},
        r"(s\d), the leader of (term \d+), committed (entry \d+) of (term \d+)",
        r"\1 leads \2. It committed \3, which is from \4, as soon as a majority had "
        "it, although no majority had an entry from its own term yet. Figure 8 of the "
        "paper shows how a later leader can replace such an entry.",
        seed=10,
    ),
)

#: The order of the answers, by puzzle, in which no puzzle's number gives its answer.
_CHOICES = (3, 1, 4, 2)


def _is_clear(puzzle: Puzzle, recording: Recording) -> bool:
    """
    Return whether a failed history shows a puzzle's bug as its explanation says.

    All servers must count all servers as voters. While a cluster is still forming, a
    majority is smaller than the page suggests.
    """
    return re.search(puzzle.shown, str(recording.violation)) is not None and all(
        len(core.configuration.voters) == puzzle.servers
        for core in recording.cores.values()
    )


def make_puzzle(number: int) -> str:
    """Return the HTML page of a puzzle. Puzzles are numbered from 1."""
    puzzle = PUZZLES[number - 1]
    with patch.multiple(puzzle.where, **puzzle.wrong):
        for seed in count(puzzle.seed):
            recording = Recording(
                Schedule(seed, servers=puzzle.servers, only=_FAULTS, agrees=True)
            )
            try:
                recording.schedule.run()
            except ScheduleFailed:
                if _is_clear(puzzle, recording):
                    break
    recording.finish()
    assert recording.violated is not None
    return write_page(
        recording,
        f"Puzzle {number} of {len(PUZZLES)}. These servers have a bug. Replay what "
        "they did, or drag the diagram back and forth. Which rule did they break?",
        choices=[PUZZLES[choice - 1].rule for choice in _CHOICES],
        answer=puzzle.rule,
        why=re.sub(
            f".*?{puzzle.shown}.*", puzzle.explanation, str(recording.violation)
        ),
        at=round(1000 * recording.violated, 3),
    )


if __name__ == "__main__":
    silence()
    Path(sys.argv[2]).write_text(make_puzzle(int(sys.argv[1])), "utf-8")
