"""
The rules that a leader must follow when it promotes and demotes members.

:class:`VoteRules` observes the responses that one server receives and the membership
changes that it starts as leader. It uses virtual time, not the server's own tick count,
to measure how long a member has been silent. Time during which the leader's process was
paused does not count. The rules are:

- A member that responded recently is never demoted.
- An unresponsive voter is useful again as soon as it comes back, so demoting it has a
  cost. If the number of voters is odd, an unresponsive voter is demoted only if a
  responsive learner can replace it.
- A join never weakens a cluster: when a leader promotes a member, the responsive voters
  must form a majority even without that member.
- A promoted member has every entry that was in the leader's log when the member first
  responded to that leader, or first responded after being demoted.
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
    from hraftd.server.membership.voter_management import VotePolicy
    from hraftd.testing.testbed.clock import ProcessClock
    from hraftd.testing.testbed.trace import Transcript

#: A tolerance factor: a leader counts whole ticks and checks only periodically.
_TOLERANCE = 0.8


@define(eq=False)
class VoteRules:
    """Checks the promotions and demotions that one server makes as leader."""

    _core: ConsensusModule
    _policy: VotePolicy
    _clock: ProcessClock
    _transcript: Transcript
    _led_term: int | None = None
    #: When this server became leader, and when each other member last responded.
    _since: float = 0.0
    _heard: dict[str, float] = field(factory=dict)
    #: The last log index at the time when each other member first responded.
    _required_index: dict[str, int] = field(factory=dict)

    def watch(self) -> None:
        """Start checking the server's promotions and demotions."""
        core = self._core
        received = core.response_received
        take_vote = core.take_vote

        def watched_received(call: Call, response: Response) -> None:
            self._poll()
            if call.request.term == core.current_term == response.term:
                self._heard[call.to] = self._clock.awake()
                self._required_index.setdefault(call.to, core.log.last_index)
            before = core.configuration
            received(call, response)
            self._poll()
            if core.led_term is not None and core.configuration is not before:
                self._check_given(before, core.configuration)

        def watched_demote_voter(server_id: str) -> Entry:
            configuration = core.configuration
            require(
                len(configuration.voters) % 2 == 0
                or any(
                    self._is_responsive(learner.id)
                    for learner in configuration.learners
                ),
                f"{server_id} lost its vote although no other server could replace it "
                "as a voter",
            )
            entry = take_vote(server_id)
            self._transcript.count(
                "lost its vote", server_id, f"loses its vote to {core.server_id}"
            )
            silence = self._silence(server_id)
            require(
                silence >= self._policy.dead_after * _TOLERANCE,
                f"{server_id} lost its vote although it had responded to "
                f"{core.server_id} only {silence:.2f} s earlier",
            )
            self._required_index.pop(server_id, None)
            return entry

        vars(core).update(
            response_received=watched_received, take_vote=watched_demote_voter
        )

    def _poll(self) -> None:
        if self._core.led_term != self._led_term:
            self._led_term = self._core.led_term
            self._since = self._clock.awake()
            self._heard.clear()
            self._required_index.clear()

    def _silence(self, server_id: str) -> float:
        return self._clock.awake() - self._heard.get(server_id, self._since)

    def _is_responsive(self, server_id: str) -> bool:
        # Twice the time after which the leader considers a member unresponsive.
        longest = 2 * self._core.timing.election_timeout * TICK
        return server_id == self._core.server_id or self._silence(server_id) < longest

    def _check_given(self, before: Configuration, after: Configuration) -> None:
        given = after.voter_ids - before.voter_ids
        if not given:
            return
        for server_id in given:
            has = self._core.match_index(server_id)
            needed = self._required_index[server_id]
            require(
                has is not None and has >= needed,
                f"{server_id} became a voter with only {has} of the required {needed} "
                "log entries",
            )
        answering = {
            voter.id for voter in before.voters if self._is_responsive(voter.id)
        }
        require(
            answering == before.voter_ids or after.is_majority(answering),
            lambda: (
                f"{self._core.server_id} promoted {sorted(given)} to voters, which "
                f"left the responsive servers {sorted(answering)} without a majority"
            ),
        )
