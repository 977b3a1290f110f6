"""
Changes of the cluster that a transcript cannot show.

The others are in ``changes.txt`` and ``transfers.txt``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from unittest.mock import Mock

from attrs import evolve
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import capturedLogs, formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from hraftd.errors import LeaderUnreachable, Overloaded, Stopped, UnreachableServer
from hraftd.interfaces import (
    AddServer,
    Applied,
    ClientRequest,
    LeaderRequest,
    ReadConfirmation,
    ReadIndex,
    RemoveServer,
    TransferLeadership,
)
from hraftd.raft.configuration import (
    Configuration,
    MembershipConflict,
    Server,
    Suffrage,
)
from hraftd.raft.errors import NotLeader
from hraftd.raft.messages import TimeoutNow
from hraftd.server import proposals
from hraftd.server.address_book import MISSED_POLLS, PeerAddressBook
from hraftd.server.membership import Change
from tests.servers import Group, member, set_command

if TYPE_CHECKING:
    from twisted.logger import LogEvent

    from hraftd.server.raft_server import RaftServer


def nonvoter(server_id: str) -> Server:
    return evolve(member(server_id), suffrage=Suffrage.NONVOTER)


class WishTests(SynchronousTestCase):
    """Which configuration is the one that somebody wants."""

    def test_as_it_was_to_be(self) -> None:
        """A member is as wanted if its suffrage and the given addresses are."""
        learner = evolve(member("d"), suffrage=Suffrage.LEARNER)
        for wanted, there, is_so in (
            (member("d"), member("d"), True),
            (member("d"), member("e"), False),
            (member("d"), learner, False),
            (member("d"), nonvoter("d"), False),
            (member("d"), evolve(member("d"), raft="elsewhere:1"), False),
            (member("d"), evolve(member("d"), http="elsewhere:2"), False),
            (evolve(member("d"), http=""), member("d"), True),
            (nonvoter("d"), nonvoter("d"), True),
            (nonvoter("d"), member("d"), False),
        ):
            configuration = Configuration((member("a"), there))
            assert Change("d", wanted).is_done(configuration) is is_so, (wanted, there)

    def test_gone(self) -> None:
        """A server that is to be removed must not be a member of any kind."""
        configuration = Configuration((member("a"), nonvoter("d")))
        assert not Change("d", None).is_done(configuration)
        assert Change("e", None).is_done(configuration)


class ChangesTestCase(SynchronousTestCase):
    """Three voters; a leads."""

    def setUp(self) -> None:
        self.group = Group()
        self.a = self.group.first("a")
        self.b, self.c = self.group.join("b"), self.group.join("c")
        self.group.ticks(5)

    def done(self, change: Deferred[int], ticks: int = 10) -> int:
        self.group.ticks(ticks)
        return self.successResultOf(change)

    def write(self, server: RaftServer) -> None:
        answer = server.propose(set_command("k", "v"))
        self.group.ticks(2)
        self.successResultOf(answer)

    def member(self, server_id: str) -> Server:
        found = self.a.status().configuration.get(server_id)
        assert found is not None
        return found


class AddingTests(ChangesTestCase):
    """A server becomes a member, or another kind of member."""

    def test_again_is_nothing_to_do(self) -> None:
        """Adding a member as it already is succeeds at once and changes nothing."""
        before = self.a.status().last_log_index
        index = self.successResultOf(self.a.add_server(member("b")))
        assert index <= before
        self.successResultOf(self.a.add_server(evolve(member("b"), http="")))
        assert self.a.status().last_log_index == before
        assert self.member("b") == member("b")

    def test_new_http_address(self) -> None:
        """A member that is told to have another HTTP address is not probed for it."""
        self.group.cut("b")
        wanted = evolve(member("b"), http="b:11999")
        self.done(self.a.add_server(wanted), 3)
        assert self.member("b") == wanted

    def test_giving_up_is_no_sign_that_it_is_gone(self) -> None:
        """A client that gives up while the old address is probed moves nobody."""
        self.group.network.block("a", "b")
        moving = self.a.add_server(evolve(member("b"), raft="elsewhere:1"))
        self.assertNoResult(self.group.settled(moving))
        # Somebody answers at the new one.
        self.group.machines["b"].elsewhere = "elsewhere:1"
        moving.cancel()
        self.group.heal()
        self.group.ticks(5)
        moving.addErrback(lambda _: None)
        assert self.member("b") == member("b")

    def test_stopped_while_the_old_address_is_probed(self) -> None:
        """Nobody would answer the next probe, or the client."""
        self.group.network.block("a", "b")
        moving = self.group.settled(
            self.a.add_server(evolve(member("b"), raft="elsewhere:1"))
        )
        self.group.machines["a"].stop()
        self.group.ticks(100)
        self.failureResultOf(moving, Stopped)

    def test_the_leader_does_not_move_because_others_say_so(self) -> None:
        """A leader refuses another server's request to change the leader's address."""
        before = self.a.status().configuration
        elsewhere = AddServer(evolve(member("a"), raft="elsewhere:1"))
        asked = self.b.ask_leader(elsewhere, 5.0)
        self.group.ticks(5)
        self.failureResultOf(asked, MembershipConflict, UnreachableServer)
        assert self.a.status().configuration == before

    def test_cancelled_while_probing(self) -> None:
        """Nothing is changed if the client gives up while the new server is probed."""
        self.group.start("d")
        self.group.disk("d").hold()
        added = self.a.add_server(member("d"))
        self.group.turn()
        added.cancel()
        self.failureResultOf(added, CancelledError, UnreachableServer)
        self.group.disk("d").release()
        self.group.ticks(5)
        assert self.a.status().configuration.get("d") is None


class RemovingTests(ChangesTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.events: list[LogEvent] = []
        globalLogPublisher.addObserver(self.events.append)
        self.addCleanup(globalLogPublisher.removeObserver, self.events.append)

    def removals_logged(self) -> list[str]:
        return [
            event["id"]
            for event in self.events
            if "was removed from the cluster" in (event.get("log_format") or "")
        ]

    def test_a_follower(self) -> None:
        """The others commit the removal; the removed server learns and logs it."""
        index = self.done(self.a.remove_server("b"), 3)
        assert index == self.a.status().commit_index
        assert self.a.status().configuration.get("b") is None
        self.group.ticks(100)
        assert self.b.status().role == "removed"
        assert not self.b.is_member
        assert self.removals_logged() == ["b"]
        self.write(self.a)

    def test_a_restarted_member_was_not_removed(self) -> None:
        """A server that starts again reads old configurations, and logs nothing."""
        c = self.group.start("c")
        self.group.until(lambda: c.status().last_applied > 2)
        self.group.ticks(5)
        assert c.status().role == "follower"
        assert self.removals_logged() == []

    def test_removed_and_added_again(self) -> None:
        """A server that was removed can be let in again, and told so again."""
        self.done(self.a.remove_server("c"))
        self.done(self.a.add_server(member("c")))
        self.done(self.a.remove_server("c"))
        assert self.removals_logged() == ["c", "c"]

    def test_cancelled(self) -> None:
        """Cancelling the Deferred does not cancel the change."""
        removed = self.a.remove_server("b")
        removed.cancel()
        self.failureResultOf(removed, CancelledError)
        self.group.ticks(5)
        assert self.a.status().configuration.get("b") is None
        assert self.group.failures == []
        self.write(self.a)


class TransferTests(ChangesTestCase):
    """Leadership goes to another server."""

    def test_bounded(self) -> None:
        """Only so many writes wait for a transfer, in number and in bytes."""
        self.patch(proposals, "MAX_PENDING", 3)
        self.group.holds = lambda message: isinstance(message.request, TimeoutNow)
        self.a.transfer_leadership("c").addErrback(lambda _: None)
        writes = [self.a.propose(set_command("k", "v")) for _ in range(3)]
        self.failureResultOf(self.a.propose(set_command("k", "v")), Overloaded)
        writes[0].cancel()
        self.failureResultOf(writes.pop(0), CancelledError)
        writes.append(self.a.propose(set_command("k", "v")))
        self.patch(proposals, "MAX_PENDING", 4)
        self.patch(proposals, "MAX_PENDING_BYTES", 100)
        self.failureResultOf(self.a.propose(bytes(101)), Overloaded)
        self.group.ticks(25)
        for write in writes:
            self.successResultOf(write)


class HandingOverTests(ChangesTestCase):
    """A leader that is about to stop lets another one lead."""

    def test_to_another(self) -> None:
        """It is done when another one leads, and nobody had to wait for an election."""
        handed_over = self.a.hand_over(1.0)
        self.assertNoResult(handed_over)
        self.group.turn()
        assert self.successResultOf(handed_over) is None
        assert self.group.has_leader()
        assert self.group.leader() is not self.a

    def test_nothing_to_do(self) -> None:
        """Who does not lead, or not any more, has nothing to hand over."""
        self.successResultOf(self.b.hand_over(1.0))
        assert self.a.status().role == "leader"
        self.a.stopService()
        assert self.successResultOf(self.a.hand_over(1.0)) is None

    def test_in_time(self) -> None:
        """Handing over ends at its time limit."""
        self.group.holds = lambda message: isinstance(message.request, TimeoutNow)
        handed_over = self.a.hand_over(0.2)
        self.group.ticks(7)
        self.assertNoResult(handed_over)
        with capturedLogs() as logged:
            self.group.ticks(2)
        assert self.successResultOf(handed_over) is None
        assert formatEvent(logged[-1]).endswith("took over within 0.2 s")
        # What comes of it later is answered to nobody, and hurts nobody.
        self.group.ticks(30)
        self.write(self.a)


class AskingTests(ChangesTestCase):
    """What a server asks the leader for, over one hop."""

    def requests(self) -> list[object]:
        self.group.start("d")
        return [
            ClientRequest(set_command("k", "v")),
            *(ReadIndex(assurance) for assurance in ReadConfirmation),
            AddServer(nonvoter("d")),
            RemoveServer("d"),
            TransferLeadership("c"),
        ]

    def test_each(self) -> None:
        """Each request is done by the leader, and answered as the leader answers it."""
        answers = []
        for request in self.requests():
            answer = self.b.ask_leader(request, 5.0)
            self.group.ticks(5)
            answers.append(self.successResultOf(answer))
        assert len(self.group.sent_by("b", LeaderRequest)) == 8
        write, belief, lease, majority, log, added, removed, term = answers
        assert isinstance(write, Applied)
        assert write.result is None
        assert belief == lease == majority == write.index
        assert log == write.index + 1
        assert added == log + 1
        assert removed == added + 1
        assert self.c.status().role == "leader"
        assert term == self.c.status().term

    def test_one_hop(self) -> None:
        """A server that does not lead refuses the request, and does not forward it."""
        for request in self.requests():
            failure = self.failureResultOf(self.c.serve(request), NotLeader)
            assert failure.value.leader == member("a")
        assert self.group.sent_by("c", LeaderRequest) == []

    def test_nobody_to_ask(self) -> None:
        """Without a leader, as the leader, and when stopped, nobody is asked."""
        request = ReadIndex(ReadConfirmation.NONE)
        self.failureResultOf(self.a.ask_leader(request, 5.0), LeaderUnreachable)
        assert self.group.sent_by("a", LeaderRequest) == []
        self.group.cut("a", "b", "c")
        self.failureResultOf(self.b.ask_leader(request, 5.0), LeaderUnreachable)
        self.group.ticks(60)
        self.failureResultOf(self.b.ask_leader(request, 5.0), LeaderUnreachable)
        assert self.group.sent_by("b", LeaderRequest) == []
        self.b.stopService()
        self.failureResultOf(self.b.ask_leader(request, 5.0), Stopped)


class FoundPeersTests(SynchronousTestCase):
    """Members that are dialled where they were found; the simulator moves them all."""

    def setUp(self) -> None:
        self.links = Mock(is_linked=lambda _: False)
        self.peers = PeerAddressBook(self.links)
        self.peers.configure("cluster", (member("a"), member("b")))
        self.peers.found(member("b"), "new-b:12000")

    def dialled(self) -> str:
        _, (_, b) = self.links.configure.call_args.args
        return b.raft

    def test_until_the_configuration_knows_better(self) -> None:
        """The algorithm's next configuration may still have the old address."""
        assert self.dialled() == "new-b:12000"
        self.peers.configure("cluster", (member("a"), member("b")))
        assert self.dialled() == "new-b:12000"
        moved = evolve(member("b"), raft="newer-b:12000")
        self.peers.configure("cluster", (member("a"), moved))
        assert self.dialled() == "newer-b:12000"

    def test_until_it_is_gone_from_there(self) -> None:
        """One that cannot be reached there any more is dialled at its old address."""
        for _ in range(MISSED_POLLS):
            self.peers.poll()
            assert self.dialled() == "new-b:12000"
        self.peers.poll()
        assert self.dialled() == "b:12000"
