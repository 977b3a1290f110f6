"""Which requests carry the driver's round of comparing states."""

from hraftd.raft.messages import Comparison
from tests.raft.answers import accept, beat, leading
from tests.raft.one_server import save


def test_round_is_sent_with_the_next_entry_and_then_only_with_heartbeats() -> None:
    core = leading()
    comparison = Comparison(1, core.log.last_index)
    core.announce_comparison(comparison)
    for expected in comparison, None:
        core.propose(b"x")
        calls = save(core).early_calls
        assert [call.request.comparison for call in calls] == [expected] * 2
        accept(core, *calls)
    heartbeats = [call for call in beat(core) if call.may_overtake]
    assert [call.request.comparison for call in heartbeats] == [comparison] * 2
