"""The addresses at which a node with etcd's users accepts a member."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from hraftd.node.gateway.etcd.roster_keeper import RosterKeeper
from hraftd.node.kv.accounts import Accounts
from hraftd.node.kv.codec.encoder import encode_command
from hraftd.node.kv.commands import SetAccounts
from hraftd.raft.configuration import Configuration, MembershipConflict, Server
from hraftd.raft.errors import ChangeInProgress

MEMBERS = Configuration((Server("a", "a:1"), Server("b", "b:1")))


def start(*, is_enabled):
    """Return a server, its keeper, and the test that its address book applies."""
    server, store = Mock(configuration=MEMBERS, last_applied=0), Mock(stored={}.get)
    keeper = RosterKeeper(server, store, Mock(), Mock(), Mock(is_enabled=is_enabled))
    return server, keeper, server.address_book.ban.call_args.args[0]


@pytest.mark.parametrize("enables", [False, True])
def test_enabling_counts_before_it_is_applied(enables):
    server, _, is_banned = start(is_enabled=False)
    entry = Mock(payload=encode_command(SetAccounts(Accounts(is_enabled=enables))))
    server.consensus.log = Mock(memory_index=0, between=lambda *_: [entry])
    assert is_banned(Server("b", "b:2")) == enables


@pytest.mark.parametrize(
    ("own", "listed", "counts"),
    [("a:2", "a:2", True), ("a:1", "a:1", False), ("a:2", "a:1", False)],
)
def test_list_counts_only_if_it_moves_this_node(own, listed, counts):
    server, keeper, is_banned = start(is_enabled=True)
    addresses = {"a": listed, "b": "b:2", "stranger": "c:2"}
    keeper.allow_moves(Server("a", own), addresses.items(), MEMBERS)
    assert is_banned(Server("b", "b:2")) != counts
    assert is_banned(Server("b", "c:2"))
    assert is_banned(Server("stranger", "c:2"))
    server.configuration = Configuration((Server("a", own), Server("b", "b:3")))
    assert is_banned(Server("b", "b:2"))


@pytest.mark.parametrize(
    ("name", "address", "is_enabled", "is_established", "error"),
    [
        ("a", "a:1", False, True, MembershipConflict),
        ("a", "a:1", True, True, MembershipConflict),
        ("b", "b:1", True, False, None),
        ("b", "b:2", False, True, None),
        ("b", "b:2", False, False, ChangeInProgress),
        ("b", "b:2", True, True, MembershipConflict),
    ],
)
def test_join_request_cannot_change_the_leader_or_move_a_protected_member(
    name, address, is_enabled, is_established, error
):
    server, _, _ = start(is_enabled=is_enabled)
    server.server_id, server.is_established_leader = "a", is_established
    server.consensus.log = Mock(memory_index=0, between=lambda *_: [])
    [screen] = server.screen_joins.call_args.args
    wanted = Server(name, address, http="elsewhere:1")
    with pytest.raises(error) if error else nullcontext():
        assert screen(wanted, Mock()) == wanted
