"""Raft 5.5: follower and candidate crashes, and what must be on disk beforehand."""

from hraftd.raft.messages import HardState, RequestVote, RequestVoteResponse
from tests.raft.one_server import save, server


def test_a_vote_survives_a_restart() -> None:
    """Term and vote are saved before the response is sent (PySyncObj 84, 201)."""
    core = server()
    assert core.handle(RequestVote(2, "b", 1, 1)) == RequestVoteResponse(2, True)
    ready = core.ready()
    assert ready.hard_state == HardState(2, "b")
    core.advance(ready)
    # A vote for another server must be saved even if the term is already known.
    core.handle(RequestVote(3, "b", 0, 0))
    assert save(core).hard_state == HardState(3, None)
    core.handle(RequestVote(3, "c", 1, 1))
    saved = save(core).hard_state
    assert saved == HardState(3, "c")
    again = server(term=saved.current_term, voted_for=saved.voted_for)
    assert again.handle(RequestVote(3, "b", 9, 9)) == RequestVoteResponse(3, False)
    assert again.handle(RequestVote(3, "c", 1, 1)) == RequestVoteResponse(3, True)
