"""
Dissertation 4.2.2 and 4.2.3: removing servers, including the leader.

A leader that removes itself manages a cluster that it does not belong to until the
removal is committed. A removed server has to be told, or it keeps campaigning forever.
"""

from random import Random
from typing import TYPE_CHECKING

import pytest
from attrs import evolve

from hraftd.raft.configuration import Configuration, MembershipConflict, Suffrage
from hraftd.raft.consensus import ConsensusModule
from hraftd.raft.errors import ChangeInProgress
from hraftd.raft.leader import REMOVAL_NOTICE_TIMEOUTS
from hraftd.raft.log import Log
from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    HardState,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
)
from hraftd.raft.roles import Candidate, Follower, PreCandidate
from tests.raft.answers import accept, beat, fail, leading, respond_until_idle
from tests.raft.one_server import campaign, member, save, server

if TYPE_CHECKING:
    from hraftd.raft.messages import Call


def configuration(voters: str) -> Configuration:
    return Configuration(tuple(map(member, voters)))


def restarted(
    server_id: str, *configurations: Configuration, term: int = 1
) -> ConsensusModule:
    """Return a server that has just started with a log of these configurations."""
    log = [
        Entry(index, term, each) for index, each in enumerate(configurations, start=1)
    ]
    return ConsensusModule(
        server_id, HardState(term), Log(log), Random(server_id), None
    )


def to(calls: tuple[Call, ...], server_id: str) -> Call:
    """Return the only call that is addressed to ``server_id``."""
    [call] = [call for call in calls if call.to == server_id]
    return call


# Which servers can be removed.


def test_removing_a_non_member_is_an_error_that_changes_nothing() -> None:
    core = leading("abcd")
    core.remove_server("d")
    respond_until_idle(core)
    for stranger in ("d", "x", ""):
        with pytest.raises(KeyError):
            core.remove_server(stranger)
    assert core.log.last_index == 3


@pytest.mark.parametrize("how", ["remove", "demote"])
def test_the_only_voter_cannot_leave(how: str) -> None:
    """Nothing could ever be committed again, even if learners remain."""
    core = leading("ab")
    core.add_server(evolve(member("b"), suffrage=Suffrage.NONVOTER))
    respond_until_idle(core)
    leave = {
        "remove": lambda: core.remove_server("a"),
        "demote": lambda: core.add_server(
            evolve(member("a"), suffrage=Suffrage.NONVOTER)
        ),
    }
    with pytest.raises(MembershipConflict, match="a is the only voter"):
        leave[how]()
    assert core.log.last_index == 3
    core.propose(b"x")
    assert core.led_term == 2


def test_learner_can_be_removed_even_if_it_never_responded() -> None:
    core = leading("abc")
    core.add_server(member("d"))
    respond_until_idle(core, silent="d")
    core.remove_server("d")
    respond_until_idle(core, silent="d")
    assert core.configuration == configuration("abc")
    assert core.commit_index == 4


@pytest.mark.parametrize("first", ["add", "remove", "demote", "move", "promote"])
@pytest.mark.parametrize("second", ["add", "remove", "demote", "move"])
def test_only_one_membership_change_runs_at_a_time(first: str, second: str) -> None:
    """A second change of any kind waits until the first is committed (Scylla 30936)."""
    changes = {
        "add": lambda: core.add_server(member("x")),
        "remove": lambda: core.remove_server("c"),
        "demote": lambda: core.add_server(
            evolve(member("d"), suffrage=Suffrage.NONVOTER)
        ),
        "move": lambda: core.add_server(evolve(member("e"), raft=f"{first}:1")),
    }
    core = leading("abcde")
    if first == "promote":
        core.add_server(member("n"))
        respond_until_idle(core, silent="n")
        accept(core, *beat(core))
        assert core.configuration.is_voter("n")
    else:
        changes[first]()
        if first == "add":
            changes["add"] = lambda: core.add_server(member("y"))
        if first == "remove":
            changes["remove"] = lambda: core.remove_server("b")
        if first == "demote":
            changes["demote"] = lambda: core.add_server(member("d"))
        if first == "move":
            changes["move"] = lambda: core.add_server(member("e"))
    last_index = core.log.last_index
    with pytest.raises(ChangeInProgress):
        changes[second]()
    assert core.log.last_index == last_index
    respond_until_idle(core, silent="nxy")
    assert core.commit_index == last_index
    changes[second]()
    assert core.log.last_index == last_index + 1


# The leader leaves.


def test_leader_steps_down_only_after_saving_its_own_removal() -> None:
    """It has to apply the removal and all entries before it."""
    core = leading()
    core.remove_server("a")
    saving = core.ready()
    accept(core, *saving.early_calls)
    assert core.commit_index == 3
    for _ in range(3):
        assert core.ready().committed == ()
        assert core.led_term == 2
    core.advance(saving)
    assert [entry.index for entry in core.ready().committed] == [3]
    assert core.led_term is None


def test_a_leader_that_demotes_itself_steps_down() -> None:
    """It remains a member, as a follower that never campaigns."""
    core = leading()
    core.add_server(evolve(member("a"), suffrage=Suffrage.NONVOTER))
    [to_b, to_c] = save(core).early_calls
    accept(core, to_b)
    assert core.commit_index == 2
    assert core.led_term == 2
    accept(core, to_c)
    calls = save(core).early_calls
    assert [c.to for c in calls if isinstance(c.request, TimeoutNow)] == ["c"]
    assert core.role == Follower(None)
    for _ in range(5 * core.timing.election_timeout):
        core.tick()
        assert core.role == Follower(None)
    assert core.configuration.get("a") is not None


def test_removed_leader_does_not_pick_an_unresponsive_server_as_successor() -> None:
    core = leading("abc")
    core.remove_server("a")
    calls = save(core).early_calls
    for _ in range(core.timing.election_timeout - 1):
        core.tick()
        for call in save(core).early_calls:
            if call.to == "b":
                accept(core, call)
    core.tick()
    save(core)
    assert core.role == Follower(None), "a majority needs both b and c"
    core = leading("abc")
    core.remove_server("a")
    calls = save(core).early_calls
    accept(core, *calls)
    for _ in range(core.timing.election_timeout):
        core.now += 1
    ready = save(core)
    assert core.role == Follower(None)
    assert not [c for c in ready.early_calls if isinstance(c.request, TimeoutNow)]


# Notifying the removed server.


def test_leader_notifies_a_removed_server_and_then_stops_tracking_it() -> None:
    """Otherwise it would repeatedly "time out and start new elections" (4.2.3)."""
    core = leading()
    core.remove_server("c")
    ready = save(core)
    assert ready.servers is None, "c is still to be reached"
    to_b, to_c = ready.early_calls
    assert to_c.request.entries == core.log.between(3, 3)
    accept(core, to_c)
    ready = save(core)
    assert ready.early_calls == ready.early_calls[:0]
    assert ready.servers is None, "it has the entry, but nobody knows it committed"
    accept(core, to_b)
    ready = save(core)
    news = to(ready.early_calls, "c")
    assert news.request.leader_commit == 3
    assert ready.servers is None
    accept(core, news)
    ready = save(core)
    assert ready.servers == configuration("ab").servers
    assert {call.to for call in beat(core)} == {"b"}
    assert core.match_index("c") is None
    assert save(core).servers is None


def test_leader_eventually_stops_tracking_an_unreachable_removed_server() -> None:
    """After ten election timeouts the leader stops sending to a removed server."""
    core = leading()
    core.remove_server("c")
    respond_until_idle(core, silent="c")
    for _ in range(REMOVAL_NOTICE_TIMEOUTS * core.timing.election_timeout - 1):
        core.tick()
        ready = save(core)
        assert ready.servers is None
        for call in ready.early_calls:
            (fail if call.to == "c" else accept)(core, call)
        assert core.match_index("c") is not None
    core.tick()
    ready = save(core)
    assert ready.servers == configuration("ab").servers
    assert not [call for call in ready.early_calls if call.to == "c"]
    assert core.led_term == 2


def test_leader_keeps_notifying_a_removed_server_after_a_stale_response() -> None:
    """An old response does not show that the removed server knows of its removal."""
    core = leading()
    before = beat(core)
    core.remove_server("c")
    respond_until_idle(core, silent="c")
    accept(core, to(before, "c"))
    assert core.match_index("c") is not None
    # c has the entry, from a request that did not say that it is committed.
    core = leading()
    core.remove_server("c")
    to_b, to_c = save(core).early_calls
    accept(core, to_b, to_c)
    assert core.commit_index == 3
    assert core.match_index("c") == 3, "it is still there"
    # c knows that its whole log is committed, but that log ends before the entry.
    core = leading()
    core.remove_server("c")
    respond_until_idle(core, silent="c")
    news = to(beat(core), "c")
    assert news.request.leader_commit == 3
    core.response_received(news, AppendEntriesResponse(2, True))
    assert core.match_index("c") is not None


def test_leader_stops_contacting_a_removed_server_that_lost_its_log() -> None:
    core = leading()
    core.remove_server("c")
    [lost] = [call for call in save(core).early_calls if call.to == "c"]
    core.response_received(lost, AppendEntriesResponse(core.current_term, False, 0, 1))
    assert "c" not in {call.to for call in beat(core)}


def test_response_sent_before_a_server_was_removed_and_added_again_is_ignored() -> None:
    """The server may have lost its disk since then."""
    core = leading()
    core.propose(b"x")
    to_b, late = save(core).early_calls
    accept(core, to_b)
    respond_until_idle(core)
    core.remove_server("c")
    respond_until_idle(core, silent="c")
    core.add_server(member("c"))
    respond_until_idle(core, silent="c")
    accept(core, late)
    assert core.match_index("c") == 0
    assert not core.configuration.is_voter("c")


def test_new_leader_notifies_a_server_removed_by_its_predecessor() -> None:
    """Otherwise d would campaign forever (4.2.3)."""
    core = restarted("a", configuration("abcd"), configuration("abc"))
    core.handle(AppendEntries(1, "b", 2, 1, (), 1))
    assert core.commit_index == 1
    for _ in range(3):
        for call in campaign(core):
            core.response_received(call, RequestVoteResponse(core.current_term, True))
        for call in save(core).calls:
            core.response_received(call, RequestVoteResponse(core.current_term, True))
        if core.led_term:
            break
    ready = save(core)
    assert ready.servers == configuration("abcd").servers
    assert {call.to for call in ready.early_calls} == set("bc"), "d has no vote"
    accept(core, *ready.early_calls)
    respond_until_idle(core)
    assert core.commit_index == 3
    assert {call.to for call in beat(core)} == {"b", "c"}, "it knows, and is let go"


def test_leader_does_not_notify_itself_of_its_own_removal() -> None:
    core = leading()
    core.remove_server("a")
    ready = save(core)
    assert {call.to for call in ready.early_calls} == {"b", "c"}
    assert ready.servers == configuration("bc").servers


# The removed server's own behaviour.


def test_server_campaigns_while_its_removal_is_uncommitted() -> None:
    """It may be needed "until the Cnew entry is committed" (4.2.2; cowsql 150)."""
    core = server("a", voters="abcd")
    removal = Entry(2, 1, configuration("bcd"))
    core.handle(AppendEntries(1, "b", 1, 1, (removal,), 1))
    save(core)
    calls = campaign(core)
    assert {call.to for call in calls} == set("bcd")
    assert core.role == PreCandidate({"a"})
    core.response_received(calls[0], RequestVoteResponse(1, True))
    assert isinstance(core.role, PreCandidate), "its own vote must not count"
    core.response_received(calls[1], RequestVoteResponse(1, True))
    votes = save(core).calls
    assert core.role == Candidate({"a"})
    core.response_received(votes[0], RequestVoteResponse(2, True))
    assert isinstance(core.role, Candidate)
    core.response_received(votes[2], RequestVoteResponse(2, True))
    assert core.led_term == 2
    respond_until_idle(core)
    assert core.role == Follower(None), "the removal is committed with its no-op"
    assert core.commit_index == 3


def test_restarted_server_with_an_uncommitted_removal_campaigns() -> None:
    """Of two servers, only the removed one has the removal on disk (cowsql 150)."""
    core = restarted("a", configuration("ab"), configuration("b"))
    other = restarted("b", configuration("ab"))
    for call in campaign(other):
        answer = core.handle(call.request)
        assert answer == RequestVoteResponse(1, False)
    [call] = campaign(core)
    assert call.to == "b"
    core.response_received(call, RequestVoteResponse(1, True))
    [vote] = save(core).calls
    core.response_received(vote, RequestVoteResponse(2, True))
    assert core.led_term == 2


def test_demoted_server_does_not_campaign_once_the_demotion_is_committed() -> None:
    """It also stops naming a leader that has been silent for a long time."""
    core = server("c")
    demoted = core.configuration.with_server(
        evolve(member("c"), suffrage=Suffrage.NONVOTER)
    )
    core.handle(AppendEntries(1, "a", 1, 1, (Entry(2, 1, demoted),), 1))
    save(core)
    assert {call.to for call in campaign(core)} == {"a", "b"}
    core.handle(AppendEntries(1, "a", 2, 1, (), 2))
    assert core.leader_id == "a"
    for _ in range(10 * core.timing.election_timeout):
        core.tick()
        assert isinstance(core.role, Follower)
    assert core.leader_id is None


def test_removed_server_does_not_disrupt_the_cluster() -> None:
    """While their leader is alive the others refuse it (4.2.3; LogCabin 56)."""
    core = leading()
    core.remove_server("c")
    respond_until_idle(core, silent="c")
    for pre_vote in (True, False):
        answer = core.handle(RequestVote(9, "c", 9, 9, pre_vote))
        assert answer == RequestVoteResponse(2, False)
    assert core.led_term == 2
    follower = server("b", (1, 2), voters="ab")
    follower.handle(AppendEntries(2, "a", 2, 2, (), 2))
    for pre_vote in (True, False):
        answer = follower.handle(RequestVote(9, "c", 9, 9, pre_vote))
        assert answer == RequestVoteResponse(2, False)
    assert follower.role == Follower("a")
