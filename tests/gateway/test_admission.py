"""A leader checks a command against the users and kept prefixes at its log's end."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from twisted.python.failure import Failure

from hraftd.common.causes import Cause
from hraftd.errors import Overloaded
from hraftd.node.gateway.writes.authorship import Authorship, author_of, lacks_authors
from hraftd.node.gateway.writes.user_check import UserCheck, has_outdated_users
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.codec.authors import Author
from hraftd.node.kv.commands import JournalEntry, KeepHistory, SetUsers
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.kv.users import StoredUsers
from hraftd.raft.log import Log
from hraftd.raft.messages import Entry
from tests.raft.one_server import entries
from tests.server.groups import cluster, outcome
from tests.tools.servers import set_command
from tests.tools.sites import build_gateway

WRITE = set_command("kept/key", "v")
KEEP = encode_command(KeepHistory("kept/", True, 0))


def set_users(revision):
    return encode_command(SetUsers(StoredUsers(revision, "", "admin")))


class Leader:
    """Both checks, on a server whose log, term and applied index the test controls."""

    def __init__(self):
        self.consensus = SimpleNamespace(current_term=1)
        self.last_applied, self.store = 1, KeyValueStore()
        self.users = UserCheck(self, self.store)
        self.authorship = Authorship(self, self.store, lambda: 0)
        self.set_log()

    def set_log(self, *commands):
        self.commands = commands
        later = (Entry(index, 1, it) for index, it in enumerate(commands, 2))
        self.consensus.log = Log((*entries([1], "a"), *later))

    def append(self, command):
        assert self.refusal(command) is None
        self.set_log(*self.commands, command)

    def refusal(self, command=WRITE, revision=None):
        try:
            self.authorship.admit(command)
            self.users.admit(command, revision)
        except Overloaded as error:
            return error.cause
        return None


def test_write_needs_the_highest_revision_of_the_users_in_the_log():
    leader = Leader()
    leader.store.apply(1, set_users(1))
    assert [leader.refusal(revision=it) for it in (0, 1)] == [
        Cause.USERS_OUTDATED,
        None,
    ]
    for revision in 2, 1:
        leader.append(set_users(revision))
        assert leader.refusal(revision=1) is Cause.USERS_OUTDATED
        assert leader.refusal(revision=2) is leader.refusal() is None


@pytest.mark.parametrize("is_overwritten", [False, True])
@pytest.mark.parametrize(
    ("change", "cause"),
    [(set_users(9), Cause.USERS_OUTDATED), (KEEP, Cause.AUTHORS_MISSING)],
)
def test_change_without_effect_counts_only_until_it_is_applied_or_overwritten(
    change, cause, is_overwritten
):
    leader = Leader()
    leader.append(change)
    assert leader.refusal(revision=0) is cause
    if is_overwritten:
        leader.consensus.current_term += 1
        leader.set_log()
    else:
        leader.last_applied += 1
    assert leader.refusal(revision=0) is None


@pytest.mark.parametrize(("applied", "cause"), [(1, Cause.AUTHORS_MISSING), (2, None)])
def test_new_leader_reads_the_unapplied_entries_once_for_kept_prefixes(applied, cause):
    leader = Leader()
    leader.set_log(KEEP)
    leader.last_applied = applied
    log, read = leader.consensus.log, []
    leader.consensus.log = SimpleNamespace(
        memory_index=0,
        last_index=log.last_index,
        between=lambda *span: read.append(span) or log.between(*span),
    )
    assert [leader.refusal() for _ in range(2)] == [cause] * 2
    assert read == [(applied + 1, log.last_index)]


def test_gateway_has_its_server_make_both_checks():
    group = cluster("a")
    server = group.leader()
    build_gateway(server, group.stores["a"], group.clock)
    for command in KEEP, set_users(1):
        outcome(group, server.propose(command))
    other = set_command("other", "v")
    refusals = server.propose(WRITE), server.propose(other, users_revision=0)
    unsigned, outdated = (outcome(group, it) for it in refusals)
    failures = unsigned, outdated, Failure(ValueError())
    assert [*map(lacks_authors, failures)] == [True, False, False]
    assert [*map(has_outdated_users, failures)] == [False, True, False]


def user(name="ann", credential="secret", *, is_known=True):
    return SimpleNamespace(name=name, credential=credential, is_known=is_known)


def test_command_is_sent_with_a_revision_only_while_its_users_are_unchanged():
    leader = Leader()
    leader.store.apply(1, set_users(1))
    check = leader.users
    check.look_up_with({"secret": user()}.get)
    assert check.is_current(None)
    assert check.revision_for([user(credential="")]) is None
    assert check.revision_for([user(), user(credential="")]) == 1
    for changed in user("bob"), user(credential="revoked"):
        with pytest.raises(Overloaded, match="changed or removed"):
            check.revision_for([user(), changed])


@pytest.mark.parametrize(
    ("sender", "address", "expected"),
    [
        (user(), "::1", Author("ann")),
        (user(is_known=False), "::1", Author(None, "::1")),
        (None, "", Author()),
    ],
)
def test_author_is_the_user_or_else_the_address(sender, address, expected):
    assert author_of(sender, address) == expected


@pytest.mark.parametrize("since", [None, 1])
@pytest.mark.parametrize("has_object", [False, True])
def test_object_checks_the_calls_that_may_be_late_attempts(has_object, since):
    group, hosted = cluster("a"), Mock()
    gateway = build_gateway(group.leader(), group.stores["a"], group.clock)
    if has_object:
        gateway.application.attach(hosted, None)
    gateway.attempts.admit(encode_command(JournalEntry("Queue", 0, b"calls")), since)
    assert hosted.check_journal_entry.called == (has_object and since is not None)
