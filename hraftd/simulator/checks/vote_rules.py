"""
What must be true when a leader moves votes by itself.

:class:`VoteRules` sees the answers that one server gets and the changes of members that
it begins as the leader. It measures silence with the clock of the world, without the
time in which the process was paused, and knows nothing of the ticks that the server
counts:

- No member loses its vote that has answered a short time ago.
- A dead member helps when it comes back, as long as it has its vote. So with an odd
  number of voters it loses that only to one that answers.
- A join never weakens a cluster: when a leader gives somebody a vote, the voters that
  answer are a majority without that.
- Who gets a vote has all that the log held when it answered for the first time, or for
  the first time since it lost its vote.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.raft.invariants import require
from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from hraftd.raft.configuration import Configuration
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.messages import Call, Entry, Response
    from hraftd.server.voter_management import VotePolicy
    from hraftd.simulator.trace import Transcript
    from hraftd.simulator.world.clock import ProcessClock

#: A leader counts whole ticks, and looks only now and then.
_INACCURACY = 0.8


@define(eq=False)
class VoteRules:
    """Checks the votes that one server gives and takes as the leader."""

    _core: ConsensusModule
    _policy: VotePolicy
    _clock: ProcessClock
    _transcript: Transcript
    _led_term: int | None = None
    #: When this server became the leader, and when each other one has answered last.
    _since: float = 0.0
    _heard: dict[str, float] = field(factory=dict)
    #: The last index of the log when each other one answered for the first time.
    _to_have: dict[str, int] = field(factory=dict)

    def watch(self) -> None:
        """Check all that the server does from now on."""
        core = self._core
        received, take_vote = core.response_received, core.take_vote

        def watched_received(call: Call, response: Response) -> None:
            self._poll()
            if call.request.term == core.current_term == response.term:
                self._heard[call.to] = self._clock.awake()
                self._to_have.setdefault(call.to, core.log.last_index)
            before = core.configuration
            received(call, response)
            self._poll()
            if core.led_term is not None and core.configuration is not before:
                self._check_given(before, core.configuration)

        def watched_take_vote(server_id: str) -> Entry:
            configuration = core.configuration
            require(
                len(configuration.voters) % 2 == 0
                or any(self._answers(learner.id) for learner in configuration.learners),
                f"{server_id} loses its vote, and nobody is there who could get it",
            )
            entry = take_vote(server_id)
            self._transcript.count(
                "lost its vote", server_id, f"loses its vote to {core.server_id}"
            )
            silence = self._silence(server_id)
            require(
                silence >= self._policy.dead_after * _INACCURACY,
                f"{server_id} loses its vote and has answered {core.server_id} "
                f"{silence:.2f} s ago",
            )
            self._to_have.pop(server_id, None)
            return entry

        vars(core).update(
            response_received=watched_received, take_vote=watched_take_vote
        )

    def _poll(self) -> None:
        if self._core.led_term != self._led_term:
            self._led_term = self._core.led_term
            self._since = self._clock.awake()
            self._heard.clear()
            self._to_have.clear()

    def _silence(self, server_id: str) -> float:
        return self._clock.awake() - self._heard.get(server_id, self._since)

    def _answers(self, server_id: str) -> bool:
        # Twice the time after which the leader takes a member for silent.
        longest = 2 * self._core.timing.election_timeout * TICK
        return server_id == self._core.server_id or self._silence(server_id) < longest

    def _check_given(self, before: Configuration, after: Configuration) -> None:
        given = after.voter_ids - before.voter_ids
        if not given:
            return
        for server_id in given:
            has, to_have = self._core.match_index(server_id), self._to_have[server_id]
            require(
                has is not None and has >= to_have,
                f"{server_id} gets a vote with {has} entries and should have {to_have}",
            )
        answering = {voter.id for voter in before.voters if self._answers(voter.id)}
        require(
            answering == before.voter_ids or after.is_majority(answering),
            lambda: (
                f"{self._core.server_id} gives {sorted(given)} a vote, and then "
                f"{sorted(answering)} are no majority any more"
            ),
        )
