"""
Raft's safety properties, which must hold for a group of servers at every moment.

There is one function for each property. Each inspects the servers' current state, and
compares the parts of their logs that all of them have in memory. Checks that need a
history of earlier states are in :mod:`hraftd.testing.testbed.checks.observer`.

The algorithm does not use this module. Tests and the simulator do, and
:exc:`InvariantViolated` is raised if a property does not hold.

See figure 3 and section 5.4 of the Raft paper.
"""

from __future__ import annotations

from itertools import combinations
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.messages import Entry


class InvariantViolated(Exception):
    """The servers are in a state that correct servers never reach."""


def require(holds: bool, message: str | Callable[[], str]) -> None:
    """
    Raise an error unless a condition holds.

    :param message: the error message, or a function that returns it. Frequent checks
        pass a function to avoid formatting a message that is rarely needed.
    :raises InvariantViolated: if the condition does not hold.
    """
    if not holds:
        raise InvariantViolated(message if isinstance(message, str) else message())


def name(entry: Entry) -> str:
    """Describe an entry for an error message."""
    return f"entry {entry.index} of term {entry.term}"


# Figure 3.


def check_group(servers: Sequence[ConsensusModule]) -> None:
    """
    Check all the safety properties that this module defines.

    :raises InvariantViolated: if a property does not hold.
    """
    election_safety(servers)
    log_matching(servers)
    leader_completeness(servers)
    state_machine_safety(servers)


def election_safety(servers: Sequence[ConsensusModule]) -> None:
    """
    Check that no two servers lead the same term (Raft 5.2).

    :raises InvariantViolated: if two servers are leaders of the same term.
    """
    leaders = [server for server in servers if server.led_term is not None]
    for one, other in combinations(leaders, 2):
        require(
            one.led_term != other.led_term,
            f"Election Safety: {one.server_id} and {other.server_id} both lead term "
            f"{one.led_term}",
        )


def log_matching(servers: Sequence[ConsensusModule]) -> None:
    """
    Check that two logs with a common entry are equal up to that entry (Raft 5.3).

    Two logs have an entry in common if it has the same index and term in both.

    :raises InvariantViolated: if there is a difference before a common entry.
    """
    for one, other in combinations(servers, 2):
        first = max(one.log.memory_index, other.log.memory_index) + 1
        last = min(one.log.last_index, other.log.last_index)
        differs: Entry | None = None
        for mine, theirs in zip(
            one.log.between(first, last), other.log.between(first, last), strict=True
        ):
            if differs is None and mine != theirs:
                differs = mine
            if differs is not None and mine.term == theirs.term:
                raise InvariantViolated(
                    f"Log Matching: {one.server_id} and {other.server_id} share the "
                    f"term of {name(mine)}, but differ at {name(differs)}"
                )


def leader_completeness(servers: Sequence[ConsensusModule]) -> None:
    """
    Check that a committed entry is in the log of every later leader (Raft 5.4.3).

    :raises InvariantViolated: if a leader lacks an entry that a server in an earlier
        term knows to be committed.
    """
    for leader in servers:
        for server in servers:
            if leader.led_term is None or leader.led_term <= server.current_term:
                continue
            require(
                server.commit_index <= leader.log.snapshot_index
                or leader.log.term_at(server.commit_index)
                == server.log.term_at(server.commit_index),
                f"Leader Completeness: {leader.server_id} leads term "
                f"{leader.led_term} without entry {server.commit_index}, which "
                f"{server.server_id} knows to be committed",
            )


def state_machine_safety(servers: Sequence[ConsensusModule]) -> None:
    """
    Check that no two servers apply different entries at the same index (Raft 5.4.3).

    :raises InvariantViolated: if two servers have committed different entries at the
        same index.
    """
    for one, other in combinations(servers, 2):
        first = max(one.log.memory_index, other.log.memory_index) + 1
        last = min(one.commit_index, other.commit_index)
        for mine, theirs in zip(
            one.log.between(first, last), other.log.between(first, last), strict=True
        ):
            if mine != theirs:
                raise InvariantViolated(
                    f"State Machine Safety: {one.server_id} has committed "
                    f"{name(mine)}, but {other.server_id} has committed {name(theirs)}"
                )
