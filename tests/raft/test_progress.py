"""The states of replication to one follower, and the events that change them."""

from hraftd.raft.catch_up import CatchUp
from hraftd.raft.log import Log
from hraftd.raft.messages import AppendEntries, AppendEntriesResponse, Call
from hraftd.raft.progress import Progress, Replication


def heartbeat(prev_log_index: int) -> AppendEntries:
    return AppendEntries(1, "a", prev_log_index, 1, (), 0)


def replicating() -> Progress:
    progress = Progress(next_index=3, last_contact=0, catch_up=CatchUp(2, 0))
    assert progress.state is Replication.PROBING
    progress.accepted(heartbeat(2))
    return progress


def test_accepted_probe_starts_replication() -> None:
    assert replicating().state is Replication.REPLICATING


def test_rejection_restarts_probing_unless_it_is_outdated() -> None:
    progress, rejection = replicating(), AppendEntriesResponse(1, False)
    progress.rejected(heartbeat(2), rejection, Log([]))
    states = [progress.state]
    progress.rejected(heartbeat(3), rejection, Log([]))
    states.append(progress.state)
    assert states == [Replication.REPLICATING, Replication.PROBING]


def test_failure_pauses_replication_and_a_response_resumes_it_with_a_probe() -> None:
    progress = replicating()
    progress.failed(Call("b", heartbeat(2)))
    states = [progress.state]
    progress.answered(Call("b", heartbeat(2)), now=1)
    states.append(progress.state)
    assert states == [Replication.PAUSED, Replication.PROBING]
