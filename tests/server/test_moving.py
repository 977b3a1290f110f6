"""The leader's checks on members' addresses, and requests that servers repeat."""

from itertools import product
from typing import TYPE_CHECKING
from unittest.mock import Mock

from attrs import evolve
from twisted.internet.defer import fail, succeed
from twisted.trial.unittest import SynchronousTestCase

from hraftd.interfaces import AddServer, Applicant
from hraftd.raft.configuration import MembershipConflict, Server, Suffrage
from hraftd.server.membership.address_book import MAX_REPORTS, PeerAddressBook
from tests.server.groups import ChangesTestCase
from tests.tools.servers import member

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred


class ClaimTests(ChangesTestCase):
    def running(self, *servers: Server, **aliases: str) -> None:
        """Let only these servers answer probes, each with its own addresses."""

        def probe(wanted: Server) -> Deferred[Server]:
            for server in servers:
                addresses = server.raft, aliases.get(server.id)
                if server.id == wanted.id and wanted.raft in addresses:
                    return succeed(server)
            return fail(ConnectionError("refused"))

        self.patch(self.a.address_book, "probe", probe)

    def asks(self, server: Server) -> Deferred[int]:
        return self.a.serve(AddServer(server, Applicant.MEMBER))

    def test_members_can_swap_http_addresses(self) -> None:
        b = evolve(member("b"), http=member("c").http)
        c = evolve(member("c"), http=member("b").http)
        self.running(b, c)
        self.done(self.asks(b))
        assert self.member("c") == evolve(c, http="")
        self.done(self.asks(c))
        assert (self.member("b"), self.member("c")) == (b, c)

    def test_member_keeps_an_http_address_that_it_advertises(self) -> None:
        for owner in "ac":
            b = evolve(member("b"), http=member(owner).http)
            self.running(b, member("c"))
            self.failureResultOf(self.asks(b), MembershipConflict)

    def test_dead_members_address_goes_only_to_a_server_that_has_it(self) -> None:
        self.running(member("b"))
        for claim in ({"raft": member("c").raft}, {"http": member("c").http}):
            claimed = self.a.add_server(evolve(member("b"), **claim))
            refusal = self.failureResultOf(claimed, MembershipConflict)
            assert "already belongs to c" in refusal.getErrorMessage()

    def test_member_can_respell_its_address_but_its_copy_cannot(self) -> None:
        b = evolve(member("b"), raft="b.example:12000")
        self.running(member("b"), b)
        self.failureResultOf(self.asks(b), MembershipConflict)
        self.running(b, b=member("b").raft)
        self.done(self.asks(b))
        assert self.member("b") == b

    def test_request_from_an_earlier_run_does_not_restore_its_address(self) -> None:
        self.running(member("b"))
        delayed = self.asks(evolve(member("b"), http="former:11000"))
        self.failureResultOf(delayed, MembershipConflict)

    def test_server_without_data_gets_a_voters_id_only_after_its_removal(self) -> None:
        self.group.machines["c"].wipe()
        self.group.machines["c"].elsewhere = "elsewhere:1"
        self.group.start("c").expect_cluster(str(self.a.cluster_id))
        request = AddServer(evolve(member("c"), raft="elsewhere:1"), Applicant.NEW)
        refusal = self.failureResultOf(self.a.serve(request), MembershipConflict)
        assert "remove the old member first" in refusal.getErrorMessage()
        self.done(self.a.remove_server("c"))
        self.done(self.a.serve(request), 100)
        assert self.member("c") == request.server

    def test_servers_own_request_never_changes_its_suffrage(self) -> None:
        """That holds for a forwarded request too."""
        suffrages = Suffrage.NONVOTER, Suffrage.VOTER
        for chosen, asked, applicant in product(suffrages, suffrages, Applicant):
            self.done(self.a.add_server(evolve(member("c"), suffrage=chosen)))
            request = AddServer(evolve(member("c"), suffrage=asked), applicant)
            self.done(self.b.ask_leader(request, 5.0))
            assert self.member("c").suffrage is chosen


class ReportTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.links = Mock(is_linked=lambda _: False)
        self.book = PeerAddressBook(self.links)
        self.book.configure("cluster", (member("a"), member("b")))

    def test_reported_address_is_used_once_the_member_responds_there(self) -> None:
        self.book.record("c", {"b": "new:1"})
        for outcome, dialled in (
            (fail(ConnectionError()), member("b").raft),
            (succeed(None), "new:1"),
        ):
            self.links.probe.return_value = outcome
            self.book.poll("a")
            assert self.book.with_dialled_address(member("b")).raft == dialled

    def test_address_in_use_is_dropped_once_it_is_banned(self) -> None:
        self.book.found(member("b"), "new:1")
        for banned, dialled in (("other:1", "new:1"), ("new:1", member("b").raft)):
            self.book.ban(lambda it, banned=banned: it.raft == banned)
            self.book.poll("a")
            assert self.book.with_dialled_address(member("b")).raft == dialled

    def test_only_recent_first_hand_reports_are_passed_on(self) -> None:
        senders = [f"n{number}" for number in range(MAX_REPORTS + 1)]
        for sender in senders:
            self.book.record(sender, {sender: f"{sender}:1", "b": "hearsay:1"})
        assert list(self.book.to_report(member("a"))) == [*senders[1:], "a"]
