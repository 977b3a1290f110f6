"""A server keeps its committed entries when its peers have another history."""

from itertools import product

import msgspec
import pytest
from attrs import evolve
from twisted.internet.defer import succeed
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from hraftd.interfaces import IFloorStorage, Lineage, TermStart
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.status import NodeStatus
from hraftd.raft.configuration import Configuration, Server
from hraftd.raft.errors import ProtocolViolation
from hraftd.raft.log import Log
from hraftd.raft.messages import (
    NO_POSITION,
    AppendEntries,
    Entry,
    InstallSnapshot,
    NoOp,
    Piece,
    Position,
    Snapshot,
)
from hraftd.raft.snapshot_digest import SnapshotDigest
from hraftd.server.identity.comparison import LogRanking
from hraftd.server.identity.floor_table import LED_ALONE
from hraftd.server.identity.lineage import FORKED, MAX_TERMS, LogSummary, are_apart
from hraftd.server.raft_server import POLL_TICKS, RaftServer
from hraftd.server.timers import TICK
from hraftd.storage.memory_storage import MemoryStorage
from tests.tools.peers import build_links
from tests.tools.servers import ServerGroup, set_command

# A history has a letter for each committed entry: "a" for term 1, "b" for term 2, and
# so on. A capital stands for a second leader of that term, elected after a restore.
OURS = "abbb"
FORKS = ["abc", "abbc", "ac", "aBBB", "aBBBc", "aabb"]

MEMBERS = Configuration(
    (Server("me", "127.0.0.1:1"), Server("leader", "127.0.0.1:2")),
)


def terms_of(history: str) -> list[int]:
    """Return the term at each index, beginning with index 0."""
    return [0, *(ord(letter) - ord("a") + 1 for letter in history.lower())]


def starts_of(history: str) -> tuple[TermStart, ...]:
    terms = terms_of(history)
    return tuple(
        TermStart(terms[index], index, terms[index - 1], nonce=ord(letter))
        for index, letter in enumerate(history, 1)
        if terms[index] != terms[index - 1]
    )


def entries_of(history: str) -> tuple[Entry, ...]:
    return tuple(
        Entry(index, term, MEMBERS if index == 1 else set_command(str(index), "v"))
        for index, term in enumerate(terms_of(history)[1:], 1)
    )


def summary_of(history: str, **flags: bool) -> LogSummary:
    end = Position(terms_of(history)[-1], len(history))
    return LogSummary(end, end, starts_of(history), **flags)


def best_of(logs: dict[str, LogSummary]) -> str:
    return LogRanking(logs).best()


def test_logs_have_forked_exactly_if_neither_is_a_prefix_of_the_other() -> None:
    terms = product(["a", "aa"], ["", "b", "bb", "B"], ["", "c", "cc", "C"])
    logs = {history: summary_of(history) for history in map("".join, terms)}
    for ours, theirs in product(logs, repeat=2):
        have_forked = not (ours.startswith(theirs) or theirs.startswith(ours))
        assert are_apart(logs[ours], logs[theirs]) == have_forked, (ours, theirs)
        if not have_forked:
            assert not logs[ours].was_rolled_back_from(logs[theirs])
            assert logs[ours].is_behind(logs[theirs]) == (len(ours) < len(theirs))


def without_records(history: str, committed: int) -> LogSummary:
    """Summarize a log that knows only this many of its entries to be committed."""
    position = Position(terms_of(history)[committed], committed)
    return LogSummary.of(Log(entries_of(history)), position, NO_POSITION, Lineage())


def test_log_without_records_has_forked_exactly_if_raft_cannot_explain_it() -> None:
    terms = product(["a", "aa"], *(["", letter, letter * 2] for letter in "bc"))
    for ours, theirs in product([*map("".join, terms)], repeat=2):
        # What each leader had committed when it made its record.
        recorded = [theirs[: theirs.index(term) + 1] for term in sorted({*theirs})]
        # That leader and all later ones have passed these entries on with their own.
        lacks_entries = any(
            ours[-1] >= it[-1] and not ours.startswith(it) for it in recorded
        )
        for committed in range(len(ours) + 1):
            shorter, longer = sorted([ours[:committed], recorded[-1]], key=len)
            has_forked = lacks_entries or not longer.startswith(shorter)
            log = without_records(ours, committed)
            is_noticed = are_apart(log, summary_of(theirs))
            assert is_noticed == has_forked, (ours, committed, theirs)


def test_survivor_without_records_is_best_although_the_copies_reuse_its_term() -> None:
    logs = {"survivor": without_records("aab", 3), "copy": summary_of("abbb")}
    assert best_of(logs) == "survivor"
    assert LogRanking(logs).at_risk("copy") == ["survivor"]


@pytest.mark.parametrize(
    ("best", "others"),
    [
        (summary_of(OURS), ["ab", "abb"]),
        (summary_of("abbbc"), [OURS, "a"]),
        # The restored side has outgrown the original.
        (summary_of(OURS), ["abbcccc", "abbc", "ab"]),
        # Only the withdrawal shows which leader of term 2 came first.
        (summary_of(OURS, is_withdrawn=True), ["aBBBBB"]),
    ],
)
def test_best_log_is_the_longest_on_the_side_that_was_not_restored(
    best: LogSummary, others: list[str]
) -> None:
    logs = {history: summary_of(history) for history in others}
    for name in ("0", "z"):
        assert best_of({**logs, name: best}) == name


@pytest.mark.medium
def test_survivor_is_best_whatever_either_side_has_done_since_the_fork() -> None:
    terms = product(*(["", letter, letter * 3] for letter in "bcd"))
    _, *sequels = map("".join, terms)
    for common, ours, theirs in product(["a", "aa"], sequels, sequels):
        logs = {
            "survivor": summary_of(f"aa{ours}", is_withdrawn=True),
            "copy": summary_of(common + theirs.upper()),
        }
        assert best_of(logs) == "survivor", (common, ours, theirs)
        if common == "a":
            # The copy lacks part of a common term, which is evidence enough.
            logs["survivor"] = summary_of(f"aa{ours}")
            assert best_of(logs) == "survivor", (ours, theirs)


def test_withdrawn_log_is_best_unless_another_provably_continues_it() -> None:
    ours, later = summary_of(OURS, is_withdrawn=True), summary_of("abbbc")
    assert best_of({"ours": ours, "later": later}) == "later"
    unrecorded = LogSummary(later.end, later.committed)
    assert best_of({"ours": ours, "later": unrecorded}) == "ours"


def test_summary_is_read_from_the_status() -> None:
    ours = summary_of(OURS, is_withdrawn=True, is_voter=True)
    assert NodeStatus.parse({"log": msgspec.to_builtins(ours)}).log == ours
    assert NodeStatus.parse({}).log.is_opaque


def test_summary_describes_only_entries_that_the_log_has() -> None:
    log, lineage = Log(entries_of(OURS)), Lineage(starts=starts_of("abbbc"))
    end, lacking, old = log.end, Position(3, 5), summary_of(OURS, is_old=True)
    assert LogSummary.of(log, end, end, lineage) == summary_of(OURS)
    assert LogSummary.of(log, end, lacking, lineage) == old
    assert LogSummary.of(log, end, end, evolve(lineage, demanded=lacking)) == old
    assert LogSummary.of(log, end, LED_ALONE, lineage).end == NO_POSITION


def test_leader_records_its_term_once_after_committing_its_first_entry() -> None:
    group = ServerGroup()
    a, b = group.first("a"), group.join("b")
    term, index = a.consensus.log.end
    group.holds = lambda it: it.sender == "b" and isinstance(it.request, AppendEntries)
    a.transfer_leadership("b")
    group.until(lambda: b.leads)
    assert b.lineage.starts_to_send() == ()
    group.holds = lambda _: False
    group.deliver()
    [start] = b.lineage.starts_to_send()
    assert (start.previous, start.first) == ((term, index), (term + 1, index + 1))
    assert b.lineage.starts_to_send() == (start,)


@implementer(IFloorStorage)
class FloorStorage(MemoryStorage):
    """Like a data directory, it loads only the floors of its own cluster."""

    def __init__(self) -> None:
        super().__init__()
        self.by_cluster = {}

    def save_floors(self, cluster_id, floors, lineage):
        self.by_cluster = {cluster_id: {"floors": floors, "lineage": lineage}}
        return succeed(None)

    def load(self):
        stored = super().load()
        return evolve(stored, **self.by_cluster.get(stored.cluster_id, {}))


class WithdrawalTests(SynchronousTestCase):
    """A follower has joined, and committed ``OURS``. The test plays its peers."""

    def setUp(self) -> None:
        self.storage = FloorStorage()
        self.restart()
        self.server.expect_cluster("id")
        self.server.admit("id", "leader")
        self.meet_leader(OURS)
        self.successResultOf(self.replicate(OURS))

    def restart(self) -> None:
        """Start from what is stored, as after a crash."""
        self.clock, self.store = MemoryReactorClock(), KeyValueStore()
        peers = build_links("me", self.clock)
        self.server = RaftServer("me", self.storage, self.store, peers, self.clock)
        self.server.startService()

    def handle(self, request):
        answer = self.server.handle(request)
        self.clock.advance(TICK)
        return answer

    def replicate(self, history: str):
        term, entries = terms_of(history)[-1], entries_of(history)
        return self.handle(AppendEntries(term, "leader", 0, 0, entries, len(entries)))

    def follow(self, history: str) -> None:
        """Hear from a leader until the server has run its periodic checks."""
        for _ in range(POLL_TICKS + 1):
            self.successResultOf(self.replicate(history))

    def install_empty_snapshot(self):
        [data], content = KeyValueStore().snapshot(), SnapshotDigest()
        content.update(data)
        snapshot = Snapshot(100, 9, MEMBERS, content.size, content.digest)
        chunk = Piece(0, data)
        return self.handle(InstallSnapshot(9, "leader", snapshot, chunk, done=True))

    def meet_leader(self, history: str, forgotten_terms: int = 0) -> None:
        starts = starts_of(history)[forgotten_terms:]
        self.server.voter_floors.receive({}, terms_of(history)[-1], starts)

    def lose_leader(self) -> None:
        self.clock.pump([TICK] * 2 * self.server.consensus.timing.election_timeout)
        assert self.server.status().leader is None

    def withdraw(self, fork: str = FORKS[0]) -> None:
        self.lose_leader()
        with pytest.raises(ProtocolViolation):
            self.meet_leader(fork)

    def assert_withdrawn(self) -> None:
        status = self.server.status()
        assert (status.leaderless, status.log.is_withdrawn) == (FORKED, True)
        assert self.server.health.is_outvoted
        assert self.server.health.is_suspect
        self.failureResultOf(self.install_empty_snapshot(), ProtocolViolation)
        assert self.storage.load().entries == entries_of(OURS)

    def assert_serves(self) -> None:
        assert not self.server.health.is_outvoted
        assert self.storage.load().lineage.withdrawn_at is None
        self.successResultOf(self.install_empty_snapshot())
        assert self.storage.load().entries == ()

    def test_leader_with_another_history_causes_a_lasting_withdrawal(self) -> None:
        for fork in FORKS:
            self.setUp()
            self.withdraw(fork)
            self.assert_withdrawn()
            self.restart()
            self.assert_withdrawn()

    def test_leader_with_the_same_history_is_accepted_however_stale(self) -> None:
        self.lose_leader()
        for history, forgotten_terms in product(["a", OURS, "abbbbcd"], range(5)):
            self.meet_leader(history, forgotten_terms)
        self.assert_serves()

    def test_server_with_a_leader_refuses_another_history_and_serves_on(self) -> None:
        for fork in FORKS:
            with pytest.raises(ProtocolViolation):
                self.meet_leader(fork)
        self.assert_serves()

    def test_peer_that_does_not_lead_is_refused_without_a_withdrawal(self) -> None:
        self.lose_leader()
        receive = self.server.voter_floors.receive
        for fork in FORKS:
            with pytest.raises(ProtocolViolation):
                receive({}, 0, starts_of(fork))
        assert receive({}, 0, starts_of("abbbc"))
        self.assert_serves()

    def test_conflict_with_a_committed_entry_causes_a_withdrawal(self) -> None:
        """A leader of an earlier release sends no records."""
        self.failureResultOf(self.replicate("abbc"), ProtocolViolation)
        self.assert_withdrawn()

    def test_leader_whose_records_continue_the_log_ends_the_withdrawal(self) -> None:
        for history in (OURS, "abbbc", "abbbbcd"):
            self.setUp()
            self.withdraw()
            self.meet_leader(history)
            self.assert_serves()

    def test_records_that_prove_nothing_do_not_end_the_withdrawal(self) -> None:
        self.withdraw()
        for history, forgotten_terms in [("a", 0), ("aBBBc", 2), ("abccd", 4)]:
            self.meet_leader(history, forgotten_terms)
            self.assert_withdrawn()

    def test_leader_without_records_ends_the_withdrawal_with_a_commit(self) -> None:
        self.withdraw()
        self.follow(OURS)
        self.assert_withdrawn()
        self.follow("abbbc")
        self.assert_serves()

    def test_floors_are_saved_when_the_server_stops(self) -> None:
        floors = {"leader": Position(2, len(OURS))}
        self.server.voter_floors.receive(floors, 2)
        self.successResultOf(self.server.stopService())
        assert self.storage.load().floors == floors

    def test_only_the_latest_terms_are_recorded(self) -> None:
        later = tuple(
            Entry(len(OURS) + number, 2 + number, NoOp())
            for number in range(1, MAX_TERMS + 1)
        )
        starts = tuple(TermStart(it.term, it.index, it.term - 1, 0) for it in later)
        term = later[-1].term
        self.server.voter_floors.receive({}, term, starts)
        self.handle(AppendEntries(term, "leader", len(OURS), 2, later, 0))
        assert self.server.lineage.starts_to_send() == starts
