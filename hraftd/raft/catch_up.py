"""
Decides when a learner has caught up, and may become a voter.

Dissertation 4.2.1, where a *pass* is called a round. In this package, a round is always
a round of heartbeats (:mod:`hraftd.raft.read_index`).
"""

from __future__ import annotations

from attrs import define


@define
class CatchUp:
    """
    Tracks a learner's progress towards the end of the leader's log, in passes.

    In each pass, the learner receives the entries that the leader's log held when the
    pass began. If a pass takes less than an election timeout, the learner counts as
    caught up, because making it a voter would delay commits by no more than that.
    """

    #: The index at which the current pass ends.
    target: int
    #: The tick at which that pass began.
    started: int
    #: Whether the last pass was short enough for the learner to become a voter.
    is_caught_up: bool = False

    def begin_pass(self, last_index: int, now: int) -> None:
        """
        Start a pass, which ends when the learner reaches ``last_index``.

        A server that started with an empty log does not vote until it has all entries
        that were committed when it first heard from a leader
        (``HardState.votes_from``). The first pass begins only after the learner's first
        response, so the leader's log up to ``last_index`` includes all of those
        entries. A learner that has finished a pass therefore has them too, and can vote
        as soon as it is promoted.
        """
        self.target = last_index
        self.started = now

    def update(
        self, match_index: int, last_index: int, now: int, election_timeout: int
    ) -> None:
        """Start the next pass if the learner, at ``match_index``, has finished one."""
        if match_index >= self.target:
            self.is_caught_up = now - self.started < election_timeout
            self.begin_pass(last_index, now)
