"""
Membership changes that a transcript cannot show.

The others are in ``changes.txt`` and ``transfers.txt``.
"""

from typing import TYPE_CHECKING
from unittest.mock import Mock

from attrs import evolve
from twisted.internet.defer import CancelledError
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
from hraftd.server.membership.address_book import MISSED_POLLS, PeerAddressBook
from hraftd.server.membership.changes import Change
from tests.server.groups import ChangesTestCase
from tests.tools.servers import member, set_command

if TYPE_CHECKING:
    from twisted.logger import LogEvent


def nonvoter(server_id: str) -> Server:
    return evolve(member(server_id), suffrage=Suffrage.NONVOTER)


class RequestedChangeTests(SynchronousTestCase):
    """Whether a configuration satisfies a requested change."""

    def test_addition_is_complete_once_the_server_has_the_requested_role_and_addresses(
        self,
    ) -> None:
        learner = evolve(member("d"), suffrage=Suffrage.LEARNER)
        for wanted, there, is_satisfied in (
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
            assert Change("d", wanted).is_done(configuration) is is_satisfied, (
                wanted,
                there,
            )

    def test_removal_is_complete_once_the_server_is_no_longer_in_the_configuration(
        self,
    ) -> None:
        configuration = Configuration((member("a"), nonvoter("d")))
        assert not Change("d", None).is_done(configuration)
        assert Change("e", None).is_done(configuration)


class AddingTests(ChangesTestCase):
    """A server becomes a member, or another kind of member."""

    def test_adding_an_existing_member_succeeds_without_a_change(self) -> None:
        before = self.a.status().last_log_index
        index = self.successResultOf(self.a.add_server(member("b")))
        assert index <= before
        self.successResultOf(self.a.add_server(evolve(member("b"), http="")))
        assert self.a.status().last_log_index == before
        assert self.member("b") == member("b")

    def test_new_http_address_is_accepted_without_a_reachability_check(self) -> None:
        self.group.cut("b")
        wanted = evolve(member("b"), http="b:11999")
        self.done(self.a.add_server(wanted), 3)
        assert self.member("b") == wanted

    def test_address_change_cancelled_during_the_reachability_check_has_no_effect(
        self,
    ) -> None:
        self.group.network.block("a", "b")
        moving = self.a.add_server(evolve(member("b"), raft="elsewhere:1"))
        self.assertNoResult(self.group.settled(moving))
        # A server responds at the new address.
        self.group.machines["b"].elsewhere = "elsewhere:1"
        moving.cancel()
        self.group.heal()
        self.group.ticks(5)
        moving.addErrback(lambda _: None)
        assert self.member("b") == member("b")

    def test_address_change_fails_if_the_leader_stops_while_checking_the_old_address(
        self,
    ) -> None:
        """Otherwise neither the next probe nor the client would get a response."""
        self.group.network.block("a", "b")
        moving = self.group.settled(
            self.a.add_server(evolve(member("b"), raft="elsewhere:1"))
        )
        self.group.machines["a"].stop()
        self.group.ticks(100)
        self.failureResultOf(moving, Stopped)

    def test_another_server_cannot_take_over_the_leaders_id(self) -> None:
        before = self.a.status().configuration
        elsewhere = AddServer(evolve(member("a"), raft="elsewhere:1"))
        asked = self.b.ask_leader(elsewhere, 5.0)
        self.group.ticks(5)
        self.failureResultOf(asked, MembershipConflict, UnreachableServer)
        assert self.a.status().configuration == before

    def test_adding_a_server_has_no_effect_if_cancelled_during_the_reachability_check(
        self,
    ) -> None:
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

    def test_removed_follower_learns_of_its_removal_and_logs_it(self) -> None:
        index = self.done(self.a.remove_server("b"), 3)
        assert index == self.a.status().commit_index
        assert self.a.status().configuration.get("b") is None
        self.group.ticks(100)
        assert self.b.status().role == "removed"
        assert not self.b.health.is_member
        assert self.removals_logged() == ["b"]
        self.write(self.a)

    def test_restarted_member_does_not_log_a_removal(self) -> None:
        """It reads old configurations again when it starts."""
        c = self.group.start("c")
        self.group.until(lambda: c.status().last_applied > 2)
        self.group.ticks(5)
        assert c.status().role == "follower"
        assert self.removals_logged() == []

    def test_removed_server_can_be_added_again(self) -> None:
        """It is then notified again."""
        self.done(self.a.remove_server("c"))
        self.done(self.a.add_server(member("c")))
        self.done(self.a.remove_server("c"))
        assert self.removals_logged() == ["c", "c"]

    def test_cancelling_the_deferred_does_not_cancel_the_removal(self) -> None:
        removed = self.a.remove_server("b")
        removed.cancel()
        self.failureResultOf(removed, CancelledError)
        self.group.ticks(5)
        assert self.a.status().configuration.get("b") is None
        assert self.group.failures == []
        self.write(self.a)


class TransferTests(ChangesTestCase):
    """Leadership is transferred to another server."""

    def test_writes_awaiting_a_leadership_transfer_are_limited_in_number_and_bytes(
        self,
    ) -> None:
        self.patch(self.a._parts.proposals, "_max_count", 3)
        self.group.holds = lambda message: isinstance(message.request, TimeoutNow)
        self.a.transfer_leadership("c").addErrback(lambda _: None)
        writes = [self.a.propose(set_command("k", "v")) for _ in range(3)]
        self.failureResultOf(self.a.propose(set_command("k", "v")), Overloaded)
        writes[0].cancel()
        self.failureResultOf(writes.pop(0), CancelledError)
        writes.append(self.a.propose(set_command("k", "v")))
        self.patch(self.a._parts.proposals, "_max_count", 4)
        self.patch(self.a._parts.proposals, "_max_size", 100)
        self.failureResultOf(self.a.propose(bytes(101)), Overloaded)
        self.group.ticks(25)
        for write in writes:
            self.successResultOf(write)


class ShutdownTransferTests(ChangesTestCase):
    """A leader that is about to stop hands its leadership over."""

    def test_leadership_handover_completes_when_another_server_becomes_leader(
        self,
    ) -> None:
        """Nobody has to wait for an election timeout."""
        handed_over = self.a.hand_over(1.0)
        self.assertNoResult(handed_over)
        self.group.turn()
        assert self.successResultOf(handed_over) is None
        assert self.group.has_leader()
        assert self.group.leader() is not self.a

    def test_leadership_handover_does_nothing_on_a_server_that_is_not_the_leader(
        self,
    ) -> None:
        with capturedLogs() as logged:
            self.successResultOf(self.b.hand_over(1.0))
        assert logged == []
        assert self.a.status().role == "leader"
        self.a.stopService()
        assert self.successResultOf(self.a.hand_over(1.0)) is None

    def test_leadership_handover_gives_up_after_its_timeout(self) -> None:
        self.group.holds = lambda message: isinstance(message.request, TimeoutNow)
        handed_over = self.a.hand_over(0.2)
        self.group.ticks(7)
        self.assertNoResult(handed_over)
        with capturedLogs() as logged:
            self.group.ticks(2)
        assert self.successResultOf(handed_over) is None
        assert formatEvent(logged[-1]).endswith("became the leader within 0.2 s")
        # The late outcome is reported to nobody and does no harm.
        self.group.ticks(30)
        self.write(self.a)


class ForwardedRequestTests(ChangesTestCase):
    """Requests that a server forwards to the leader, over one hop."""

    def requests(self) -> list[object]:
        self.group.start("d")
        return [
            ClientRequest(set_command("k", "v")),
            *(ReadIndex(assurance) for assurance in ReadConfirmation),
            AddServer(nonvoter("d")),
            RemoveServer("d"),
            TransferLeadership("c"),
        ]

    def test_every_kind_of_request_is_forwarded_and_answered_by_the_leader(
        self,
    ) -> None:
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

    def test_follower_refuses_a_forwarded_request_instead_of_forwarding_it(
        self,
    ) -> None:
        for request in self.requests():
            failure = self.failureResultOf(self.c.serve(request), NotLeader)
            assert failure.value.leader == member("a")
        assert self.group.sent_by("c", LeaderRequest) == []

    def test_forwarding_fails_if_the_server_is_the_leader_has_no_leader_or_has_stopped(
        self,
    ) -> None:
        """The server has no leader, is the leader itself, or has stopped."""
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


class AddressBookTests(SynchronousTestCase):
    """Members are dialled at their discovered addresses, as when all of them move."""

    def setUp(self) -> None:
        self.links = Mock(is_linked=lambda _: False)
        self.peers = PeerAddressBook(self.links)
        self.peers.configure("cluster", (member("a"), member("b")))
        self.peers.found(member("b"), "new-b:12000")

    def dialled(self) -> str:
        _, (_, b) = self.links.configure.call_args.args
        return b.raft

    def test_discovered_address_is_used_until_the_configured_address_changes(
        self,
    ) -> None:
        """The algorithm's next configuration may still have the old address."""
        assert self.dialled() == "new-b:12000"
        self.peers.configure("cluster", (member("a"), member("b")))
        assert self.dialled() == "new-b:12000"
        moved = evolve(member("b"), raft="newer-b:12000")
        self.peers.configure("cluster", (member("a"), moved))
        assert self.dialled() == "newer-b:12000"

    def test_configured_address_is_used_again_if_the_discovered_one_is_unreachable(
        self,
    ) -> None:
        for _ in range(MISSED_POLLS):
            self.peers.poll("a")
            assert self.dialled() == "new-b:12000"
        self.peers.poll("a")
        assert self.dialled() == "b:12000"
