"""Which voters a leader can rely on, and how many more of them may fail."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from hraftd.raft.consensus import ConsensusModule


def silent_voters(core: ConsensusModule) -> list[str]:
    """
    Return the ids of the voters that have not answered within an election timeout.

    :raises NotLeader: if this server is not the leader.
    """
    leader = core.check_leader()
    return [
        voter.id
        for voter in core.configuration.voters
        if voter.id != core.server_id and not leader.has_contact(voter.id)
    ]


def lagging_voters(core: ConsensusModule) -> list[str]:
    """
    Return the ids of the voters that respond but have been behind for too long.

    :raises NotLeader: if this server is not the leader.
    """
    leader = core.check_leader()

    def is_lagging(voter_id: str) -> bool:
        if voter_id == core.server_id:
            return core.is_stalled
        return leader.has_contact(voter_id) and leader.is_behind(voter_id)

    return [voter.id for voter in core.configuration.voters if is_lagging(voter.id)]


def failures_tolerated(core: ConsensusModule) -> int | None:
    """
    Return how many more voters can fail, at worst, without losing the majority.

    Only voters that are responding and keeping up with the log count as healthy.

    :return: ``None`` if this server is not the leader. A new leader also returns
        ``None`` until each voter has either responded in its term or been silent for an
        election timeout.
    """
    if core.led_term is None:
        return None
    configuration = core.configuration
    answering = configuration.voter_ids.difference(silent_voters(core))
    if any(
        core.ticks_since_contact(one) is None for one in answering - {core.server_id}
    ):
        return None
    healthy = answering.difference(lagging_voters(core))
    return max(0, len(healthy) - configuration.majority)
