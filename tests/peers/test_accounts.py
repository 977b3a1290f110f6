"""Peers tell each other of etcd's users, and one that has not heard cannot forward."""

from types import SimpleNamespace

from attrs import define

from hraftd.interfaces import ClientRequest
from hraftd.raft.configuration import Configuration
from tests.peers import CLUSTER, servers
from tests.peers.callers import CLIENT_REQUESTS, LATE, InboundTestCase
from tests.tools.peers import attach_links

WRITE = ClientRequest(b"set")


@define
class Knowledge:
    exist: bool = False
    is_enabled: bool = False

    def record_peer_report(self):
        self.exist = True


class AccountsTests(InboundTestCase):
    def setUp(self):
        super().setUp()
        self.accounts = self.factory.accounts = Knowledge()
        self.raft_server.configuration = Configuration(servers(n1=12001, n2=12002))

    def connect_links(self, accounts):
        links = self.links()
        attach_links(links, accounts)
        links.configure(CLUSTER, servers(n2=12002))
        self.network.settle()

    def forward(self, caller):
        """Return whether the server is asked to serve a forwarded write."""
        self.raft_server.asked.clear()
        self.ask(caller, WRITE).addErrback(lambda _: None)
        return self.raft_server.asked == [WRITE]

    def test_server_learns_of_users_from_a_caller(self):
        self.connect_links(Knowledge())
        assert not self.accounts.exist
        self.connect_links(Knowledge(exist=True))
        assert self.accounts.exist

    def test_caller_learns_of_users_from_a_server(self):
        self.connect_links(early := Knowledge())
        self.accounts.exist = True
        self.connect_links(late := Knowledge())
        assert (early.exist, late.exist) == (False, True)
        # A server that is not part of a node has nobody to tell.
        assert self.links(*servers(n2=12002)).is_linked("n2")

    def test_member_keeps_a_connection_from_before_the_first_user(self):
        caller = self.welcome()
        self.accounts.exist = True
        assert self.forward(caller)

    def test_removed_node_must_reconnect_before_it_forwards(self):
        caller = self.welcome()
        self.raft_server.configuration = Configuration(servers(n2=12002))
        assert self.forward(caller)
        self.accounts.exist = True
        assert not self.forward(caller)
        assert caller.lost
        assert self.forward(self.welcome())

    def test_replaced_node_must_reconnect_before_it_forwards(self):
        old, new = self.welcome(instance="old"), self.welcome(instance="new")
        self.accounts.exist = True
        assert not self.forward(old)
        assert self.forward(new)

    def enable_without_caller(self, staleness=0.0, leader="n2"):
        self.accounts.exist = self.accounts.is_enabled = True
        self.raft_server.configuration = Configuration(servers(n2=12002))
        self.raft_server.consensus = SimpleNamespace(leader_id=leader)
        self.raft_server.health = SimpleNamespace(staleness=staleness)

    def test_only_a_member_forwards_while_authentication_is_enabled(self):
        members = self.raft_server.configuration
        self.enable_without_caller()
        caller = self.welcome()
        for request in CLIENT_REQUESTS:
            self.failureResultOf(self.ask(caller, request))
        assert self.raft_server.asked == []
        self.raft_server.configuration = members
        assert self.forward(caller)

    def test_unknown_leader_is_heard_only_if_it_could_be_genuine(self):
        for state, is_heard in (
            ({}, False),
            ({"staleness": 1.0}, True),
            ({"staleness": None}, True),
            ({"leader": "n1"}, True),
        ):
            self.enable_without_caller(**state)
            self.raft_server.requests.clear()
            self.ask(self.welcome(), LATE).addErrback(lambda _: None)
            assert bool(self.raft_server.requests) == is_heard
