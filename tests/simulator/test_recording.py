"""What is recorded of a schedule."""

from itertools import pairwise
from typing import TYPE_CHECKING

from hraftd.raft.messages import AppendEntries, AppendEntriesResponse

if TYPE_CHECKING:
    from hraftd.simulator.recording import Recording


def test_each_response_is_recorded_with_its_request(recording: Recording) -> None:
    """It comes later, from the request's recipient. Some messages are lost."""
    answered = 0
    for message in recording.messages:
        assert message.sender != message.receiver
        question = message.question
        if question is not None and isinstance(question.content, AppendEntries):
            answered += 1
            assert isinstance(message.content, AppendEntriesResponse)
            ends = (message.receiver, message.sender)
            assert ends == (question.sender, question.receiver)
            assert question.arrived is not None
            assert question.sent < question.arrived <= message.sent
    assert answered > 50
    lost = [one for one in recording.messages if one.arrived is None]
    assert any(one.sent > 3.5 and not one.is_under_way for one in lost)


def test_role_changes_of_servers_are_recorded(recording: Recording) -> None:
    """Each leader was a pre-candidate, then a candidate. A killed server is down."""
    assert set(recording.states) == {"s1", "s2", "s3"}
    changes = set()
    for states in recording.states.values():
        assert all(one.time <= other.time for one, other in pairwise(states))
        changes |= {(one.role, other.role) for one, other in pairwise(states)}
    assert ("leader", "down") in changes
    for before, after in changes:
        if after == "leader":
            assert before in ("candidate", "leader")
        if after == "candidate":
            assert before in ("pre-candidate", "candidate")
