"""Watches that start before the history does."""

import contextlib
import random
import sys
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

import pytest

from hraftd.common.steps import run_to_completion
from hraftd.common.tuning import Tuning
from hraftd.node.etcd_api.watching import EtcdWatcher
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Delete, Set, Timestamped
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.deletions import Deletions
from hraftd.node.kv.etcd.layout import KEYS, span_of
from hraftd.node.kv.etcd.requests import DeleteRange, Put
from hraftd.node.kv.etcd.resuming import MissedChanges, SharedWalks
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.kv.undo import Forgotten
from hraftd.node.web.watching import watchers as scheduling
from hraftd.node.web.watching.watcher import ALIVE_SECONDS
from hraftd.node.web.watching.watchers import Watchers
from tests.etcd_api import WithNode, b64, kv
from tests.etcd_api.watches import load, results
from tests.kv.forgetting import forget_previous_values
from tests.web import Browser, OneNode

if TYPE_CHECKING:
    from tests.web.streams import Stream


class ResumingTests(WithNode):
    def put(self, key: str) -> int:
        return int(self.ask("kv/put", **kv(key)).json["header"]["revision"])

    def reload(self) -> None:
        """Load the node's own snapshot, as if the leader had sent it."""
        self.put("other")
        load(self.node.store, list(self.node.store.snapshot()))

    def restart(self) -> None:
        """Forget all that a restart would."""
        load(self.node.store, list(self.node.store.snapshot()))
        self.node.store.undo._clear()

    def revision(self) -> int:
        return int(self.ask("kv/range", key=b64("a")).json["header"]["revision"])

    def seen(self, stream: Any) -> list[str]:
        self.clock.pump([0.0] * 20)
        return [
            event.get("type", "PUT")
            for line in results(stream)[1:]
            for event in line.get("events", [{"type": "cancelled"}])
        ]

    def test_idle_watch_resumes_and_gets_the_later_events(self) -> None:
        start = self.put("a") + 1
        self.reload()
        self.put("a")
        self.response_to("kv/deleterange", key=b64("a"))
        stream = self.watch(key=b64("a"), range_end=b64("b"), start_revision=start)
        assert self.seen(stream) == ["PUT", "DELETE"]

    def test_missed_revisions_are_sent_many_at_a_time(self) -> None:
        revisions = []
        for number in range(200):
            revisions.append(self.put(f"a{number}"))
            if number % 3:
                self.put("other")
        self.reload()
        steps, send_next = [], EtcdWatcher.send_next
        self.patch(
            EtcdWatcher, "send_next", lambda it: steps.append(0) or send_next(it)
        )
        stream = self.watch(key=b64("a"), range_end=b64("b"), start_revision=2)
        revisions.append(self.put("a"))
        self.seen(stream)
        assert len(steps) < len(revisions) / 10
        events = [it for each in results(stream) for it in each.get("events", ())]
        assert [int(it["kv"]["mod_revision"]) for it in events] == revisions

    def test_missed_changes_are_rebuilt_only_a_few_at_a_time(self) -> None:
        for number in range(6):
            self.response_to("kv/put", **kv(f"a{number}", "v" * 1000))
        self.reload()
        size = len(name := KEYS + "a0") + len(self.node.store.record(name))
        counts, encode = [], EtcdWatcher.encode_changes
        self.patch(
            EtcdWatcher,
            "encode_changes",
            lambda it, changes: counts.append(len(changes)) or encode(it, changes),
        )
        for tuning, expected in (
            (Tuning(watch_step_bytes=2 * size), [2, 2, 2]),
            (Tuning(watch_step_bytes=2 * size + 1), [3, 3]),
            (Tuning(watch_step_changes=4), [4, 2]),
        ):
            self.node.site._watchers.tuning = tuning
            self.seen(self.watch(key=b64("a"), range_end=b64("b"), start_revision=2))
            assert counts == expected
            counts.clear()
        # The size of the previous values is not known in advance.
        span = {"key": b64("a"), "range_end": b64("b")}
        self.seen(self.watch(**span, start_revision=2, prev_kv=True))
        assert counts == [1] * 6

    def test_rebuilt_changes_wait_for_room_and_for_their_client(self) -> None:
        budget = self.node.site.output_budget
        self.response_to("kv/put", **kv("a", "v" * budget.small_bytes))
        self.reload()
        budget.add(budget.limit)
        stream = self.watch(key=b64("a"), start_revision=2)
        stream.resume()
        assert (self.seen(stream), budget.waiting) == ([], 1)
        stream.pause()
        budget.add(-budget.limit)
        assert self.seen(stream) == []
        stream.resume()
        assert (self.seen(stream), budget.used) == (["PUT"], 0)

    def test_watch_of_deletions_resumes_although_values_were_overwritten(self) -> None:
        start = self.put("a1")
        for key in "a1", "a2", "a2":
            self.put(key)
        self.response_to("kv/deleterange", key=b64("a1"))
        self.put("other")
        self.restart()
        span = {"key": b64("a"), "range_end": b64("b")}
        stream = self.watch(**span, start_revision=start, filters=["NOPUT"])
        assert self.seen(stream) == ["DELETE"]

    def test_watch_of_deletions_resumes_only_if_it_knows_them_all(self) -> None:
        start = self.put("a")
        self.put("a")
        self.restart()
        fields = {"key": b64("a"), "start_revision": start, "filters": ["NOPUT"]}
        stream = self.watch(**fields)
        assert self.seen(stream) == []
        stream.lose()
        self.node.store.history.forget()
        assert self.seen(self.watch(**fields)) == ["cancelled"]

    def test_slow_replay_also_gets_what_a_second_snapshot_has_hidden(self) -> None:
        budget = self.node.site.output_budget
        self.response_to("kv/put", **kv("a1", "v" * budget.small_bytes))
        self.reload()
        budget.add(budget.limit)
        stream = self.watch(key=b64("a"), range_end=b64("b"), start_revision=2)
        self.put("a2")
        self.reload()
        assert self.seen(stream) == []
        budget.add(-budget.limit)
        assert self.seen(stream) == ["PUT", "PUT"]

    def test_watch_lets_go_of_its_walk_once_it_has_caught_up(self) -> None:
        self.node = OneNode(self.clock, Tuning(recent_walks=0))
        self.browser = Browser(self.node.site, self.clock)
        start = self.put("a")
        self.reload()
        walks = WeakSet[MissedChanges]()
        rebuild = EtcdWatcher._rebuild
        self.patch(
            EtcdWatcher, "_rebuild", lambda *it: walks.add(it[1]) or rebuild(*it)
        )
        assert self.seen(self.watch(key=b64("a"), start_revision=start)) == ["PUT"]
        assert not walks

    def test_replay_is_left_to_the_history_as_soon_as_that_reaches_back(self) -> None:
        """Only the history knows the order of a transaction's events."""
        start = self.put("a1")
        self.reload()
        self.response_to(
            "kv/txn", success=[{"request_put": kv(f"a{it}")} for it in "32"]
        )
        current = self.put("other")
        stream = self.watch(key=b64("a"), range_end=b64("b"), start_revision=start)
        self.seen(stream)
        messages = results(stream)
        keys = [it["kv"]["key"] for each in messages for it in each.get("events", ())]
        assert keys == [b64("a1"), b64("a3"), b64("a2")]
        assert int(messages[-1]["header"]["revision"]) == current

    def test_watch_from_before_the_first_key_survives_a_restart(self) -> None:
        """The first user causes a snapshot, and Go's client resumes at revision 1."""
        start = self.revision()
        self.restart()
        stream = self.watch(key=b64("a"), start_revision=start)
        self.put("a")
        assert self.seen(stream) == ["PUT"]

    def test_watch_from_revision_1_is_cancelled_if_it_has_missed_a_value(self) -> None:
        self.put("a")
        self.put("a")
        self.restart()
        assert self.seen(self.watch(key=b64("a"), start_revision=1)) == ["cancelled"]

    def test_first_revision_is_repeated_after_a_restart(self) -> None:
        self.put("a1")
        operations = [
            {"request_put": kv("a2")},
            {"request_delete_range": {"key": b64("a1")}},
        ]
        self.response_to("kv/txn", success=operations)
        start = self.revision()
        self.put("other")
        self.restart()
        stream = self.watch(key=b64("a"), range_end=b64("b"), start_revision=start)
        self.put("a2")
        assert self.seen(stream) == ["DELETE", "PUT", "PUT"]

    def test_creation_is_repeated_even_with_prev_kv(self) -> None:
        start = self.put("a")
        self.restart()
        stream = self.watch(key=b64("a"), start_revision=start, prev_kv=True)
        assert self.seen(stream) == ["PUT"]

    def test_update_at_the_start_revision_lacks_only_its_forgotten_value(self) -> None:
        self.put("a")
        start = self.put("a")
        self.restart()
        stream = self.watch(key=b64("a"), start_revision=start, prev_kv=True)
        self.put("a")
        assert self.seen(stream) == ["PUT", "PUT"]
        events = [it for each in results(stream) for it in each.get("events", ())]
        assert ["prev_kv" in it for it in events] == [False, True]

    def test_reading_again_helps_if_the_headers_revision_cannot_be_watched(
        self,
    ) -> None:
        self.put("a")
        self.put("a")
        # The history has the change, but its previous value is forgotten.
        forget_previous_values(self.node.store)
        for expected in ["cancelled"], []:
            start = self.revision()
            stream = self.watch(key=b64("a"), start_revision=start, prev_kv=True)
            assert self.seen(stream) == expected

    def test_no_watch_gets_part_of_a_revision_that_lacks_a_previous_value(self) -> None:
        fields = {"key": b64("a"), "range_end": b64("b"), "prev_kv": True}
        self.put("a2")
        streams = [self.watch(**fields) for _ in range(3)]
        for stream in streams:
            stream.pause()
        self.put("a0")
        self.response_to(
            "kv/txn", success=[{"request_put": kv(f"a{it}")} for it in "12"]
        )
        revision = self.revision()
        forget_previous_values(self.node.store, revision)
        for stream in streams:
            stream.resume()
        for stream in streams:
            assert self.seen(stream) == ["PUT", "cancelled"]
            assert int(results(stream)[-1]["compact_revision"]) == revision + 1

    def test_headers_revision_stays_readable_after_a_restart_and_a_write(self) -> None:
        revision = self.put("a")
        self.response_to("lease/grant", TTL=60)
        self.restart()
        assert self.revision() == revision
        self.put("a")
        [found] = self.response_to("kv/range", key=b64("a"), revision=revision)["kvs"]
        assert found["version"] == "1"

    def test_snapshot_has_no_value_that_was_replaced_or_deleted(self) -> None:
        for key in "ab":
            self.response_to("kv/put", **kv(key, "secret"))
        assert b"secret" in b"".join(self.node.store.snapshot())
        self.put("a")
        self.response_to("kv/deleterange", key=b64("b"))
        assert b"secret" not in b"".join(self.node.store.snapshot())

    def test_open_watches_survive_a_snapshot_without_repeating_events(self) -> None:
        streams = [self.watch(key=b64("a")) for _ in range(3)]
        for count in range(1, 4):
            self.put("a")
            assert [*map(self.seen, streams)] == [["PUT"] * count] * 3
            self.reload()

    def test_watch_that_falls_behind_inside_a_revision_gets_it_once(self) -> None:
        store, keys = self.node.store, [f"a{it}" for it in range(6)]
        self.node.site._watchers.tuning = Tuning(watch_step_bytes=1, catch_up_steps=1)
        encode_event, pending = EtcdWatcher.encode_event, []

        def encode_and_fall_behind(*arguments: Any) -> bytes:
            if pending:
                self.clock.callLater(0, pending.pop())
            return encode_event(*arguments)

        def overflow() -> None:
            # This is more than the history and its backlog hold.
            records = [bytes(1 << 20)] * 100
            store.history.record(store.history.revisions.last, ["x"] * 100, records)

        self.patch(EtcdWatcher, "encode_event", encode_and_fall_behind)
        for fall_behind in overflow, lambda: load(store, [*store.snapshot()]):
            self.response_to("kv/txn", success=[{"request_put": kv(it)} for it in keys])
            start = self.revision()
            pending.append(fall_behind)
            stream = self.watch(key=b64("a"), range_end=b64("b"), start_revision=start)
            assert self.seen(stream) == ["PUT"] * len(keys)
            assert not pending
            stream.lose()

    def test_only_an_existing_key_resumes_from_a_snapshot_of_0_6_0(self) -> None:
        start = self.put("a") + 1
        self.put("other")
        self.node.store.history.forget()
        for key, expected in (("a", []), ("absent", ["cancelled"])):
            assert self.seen(self.watch(key=b64(key), start_revision=start)) == expected
        self.patch(Watchers, "recovered_at", start)
        stream = self.watch(key=b64("a"), start_revision=start)
        assert self.seen(stream) == ["cancelled"]

    def test_progress_never_names_a_future_revision(self) -> None:
        start = self.put("a") + 1000
        stream = self.watch(key=b64("a"), start_revision=start, progress_notify=True)
        self.clock.pump([ALIVE_SECONDS, 0])
        assert len(results(stream)) == 1

    def test_watch_waits_for_its_start_through_keepalives_and_snapshots(self) -> None:
        start = self.put("a") + 10
        stream = self.watch(key=b64("a"), start_revision=start)
        self.clock.pump([ALIVE_SECONDS, 0])
        self.reload()
        while self.put("a") < start:
            assert self.seen(stream) == []
        assert self.seen(stream) == ["PUT"]

    def test_watch_is_cancelled_if_a_key_came_and_went(self) -> None:
        start = self.put("a")
        self.response_to("kv/deleterange", key=b64("a"))
        self.restart()
        self.put("a")
        assert self.seen(self.watch(key=b64("a"), start_revision=start)) == [
            "cancelled"
        ]


class InterruptedWatchTests(WithNode):
    """Writes, pauses and snapshots come between any two steps of the watchers."""

    def start(self, rng: random.Random) -> list[Stream]:
        """Start a node whose watchers move only when the test calls ``step``."""
        self.setUp()
        self.changes: list[tuple[int, str]] = []
        watchers = self.node.site._watchers
        watchers.tuning = Tuning(watch_step_bytes=rng.choice((1, 500)))
        self.node.store.history._max_bytes = rng.choice((3000, 1 << 20))
        self.step, watchers._run_slice = watchers._run_slice, lambda: None
        options = {}, {}, {"prev_kv": True}, {"fragment": True}
        return [self.watch(key=b64("a"), range_end=b64("b"), **it) for it in options]

    def write(self, numbers: list[int]) -> None:
        keys = [f"a{it:06}" for it in sorted(numbers)]
        puts = [{"request_put": kv(key, "v" * 100)} for key in keys]
        pending = self.begin("kv/txn", success=puts)
        # Writes are throttled while they overtake the watchers.
        self.browser.network.settle(*[0.05] * 10)
        revision = int(self.successResultOf(pending).json["header"]["revision"])
        self.changes += [(revision, b64(key)) for key in keys]

    def interrupt(self, rng: random.Random, streams: list[Stream], keys: int) -> None:
        luck, store = rng.random(), self.node.store
        if luck < 0.4:
            self.write(rng.sample(range(keys), rng.randint(1, 8)))
        elif luck < 0.55:
            rng.choice(streams).pause()
        elif luck < 0.85:
            rng.choice(streams).resume()
        else:
            load(store, list(store.snapshot()))

    @pytest.mark.medium
    def test_each_change_is_sent_once_unless_the_watch_is_cancelled(self) -> None:
        drop_unsent, interrupted, survivors = EtcdWatcher.drop_unsent, set(), 0

        def probe(watcher: EtcdWatcher) -> None:
            if watcher.is_assembling:
                interrupted.add(watcher.request.channel)
            drop_unsent(watcher)

        self.patch(EtcdWatcher, "drop_unsent", probe)
        self.patch(scheduling, "_SLICE_SECONDS", 0)
        for seed in range(20):
            rng = random.Random(seed)
            streams, keys = self.start(rng), rng.choice((20, 10**6))
            for _ in range(30):
                self.interrupt(rng, streams, keys)
                for _ in range(rng.randrange(12)):
                    self.step()
            for stream in streams:
                stream.resume()
            for _ in range(10 * len(streams) * len(self.changes)):
                self.step()
            for stream in streams:
                lines = results(stream)
                pairs = [it["kv"] for line in lines for it in line.get("events", ())]
                seen = [(int(it["mod_revision"]), it["key"]) for it in pairs]
                assert seen == self.changes[: len(seen)], seed
                is_complete = seen == self.changes
                assert is_complete or lines[-1].get("canceled"), seed
                survivors += is_complete and stream.channel in interrupted
        assert survivors >= 10, "too few watches lost their place inside a revision"


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(30))
def test_no_change_is_skipped_whatever_has_been_forgotten(seed: int) -> None:
    """Keys change and snapshots are loaded at random, even during the search."""
    rng = random.Random(seed)
    tuning = Tuning(
        history_changes=rng.choice((4, 32)),
        undo_bytes=rng.choice((1000, 1 << 20)),
        deletion_bytes=rng.choice((100, 1 << 20)),
        etcd_step_keys=rng.choice((1, 3)),
    )
    store, changes, applied = KeyValueStore(tuning), [], 1
    walks = SharedWalks(store)
    # Only the snapshots of a cluster that uses etcd's keys carry deletions.
    store.apply(1, encode_command(Set(((f"{KEYS}0", ""),))))
    keys, weights = "abcdef", [rng.random() ** 4 for _ in range(6)]

    def change() -> None:
        nonlocal applied
        applied += 1
        [key] = rng.choices(keys, weights)
        name, luck = KEYS + key, rng.random()
        before = store.record(name)
        if luck < 0.05:
            command: Any = rng.choice((Delete(name), Set(((name, ""),))))
        else:
            request = rng.choice((Put, DeleteRange))(key.encode())
            command = Timestamped(0, EtcdCommand.of(request))
        store.apply(applied, encode_command(command))
        if store.record(name) != before:
            changes.append((applied, name, store.record(name)))
        if luck > 0.9:
            load(store, list(store.snapshot()))
        if luck > 0.95:
            store.undo._clear()
        assert store.history.etcd_revision(applied) == max([(1,), *changes[-1:]])[0]

    for _ in range(200):
        change()
        key = rng.choice(keys).encode()
        span = span_of(key, rng.choice((b"", b"\0", bytes([key[0] + 2]))))
        after, began = rng.randint(max(applied - 40, 0), applied - 1), applied
        epoch, steps = store.history.epoch, walks.find(span, after, applied)
        is_quiet = not any(at > after and name in span for at, name, _ in changes)
        must_resume = is_quiet and tuning.deletion_bytes > 100
        try:
            while True:
                next(steps)
                if applied < began + 5 and not must_resume:
                    change()
        except Forgotten:
            assert not must_resume
            continue
        except StopIteration as end:
            missed = end.value
        if store.history.epoch != epoch:
            # A watch begins its search again.
            assert not missed.covers(after)
            continue
        assert missed.unchanged_until(after) > after or not must_resume
        # Other watches may use the result too, even after further changes.
        for other in filter(missed.covers, range(max(began - 40, 0), applied)):
            due = [it for it in changes if it[0] > other and it[1] in span]
            until = missed.unchanged_until(other)
            assert until == other or until < min([(applied + 1,), *due])[0]
            with contextlib.suppress(Forgotten):
                rebuilt = [each[:3] for each in missed.rebuild(other + 1)]
                assert rebuilt == [each for each in due if each[0] == other + 1]
            rebuilt = []
            with contextlib.suppress(Forgotten):
                for revision in missed.rebuild_range(other + 1, sys.maxsize):
                    rebuilt += [each[:3] for each in revision]
            assert rebuilt == due[: len(rebuilt)]


@pytest.mark.medium
def test_many_deletions_stay_bounded_and_cast_no_doubt_on_other_prefixes() -> None:
    rng, deletions = random.Random(0), Deletions(Tuning(deletion_bytes=10_000))
    names = [f"locks/{rng.getrandbits(64):x}" for _ in range(2000)]
    for index, name in enumerate(names, 1):
        deletions.add([KEYS + name], index)
    assert len(deletions.encode()) < 20_000
    assert deletions.is_complete(span_of(b"config/", b"config0"), 0)
    for after, name in enumerate(names):
        span = span_of(name.encode(), b"")
        assert deletions.since(span, after) or not deletions.is_complete(span, after)


def test_forgotten_deletions_cast_doubt_on_a_range_but_not_on_an_existing_key() -> None:
    store = KeyValueStore(Tuning(deletion_bytes=1, deletion_prefix_length=1))
    requests = Put(b"a1"), Put(b"a2"), Put(b"a3"), DeleteRange(b"a2", b"b")
    for index, request in enumerate(requests, 1):
        store.apply(index, encode_command(Timestamped(0, EtcdCommand.of(request))))

    def first_changes(span):
        return run_to_completion(SharedWalks(store).find(span, 0, 4)).rebuild(1)

    [change] = first_changes(span_of(b"a1", b""))
    assert change[:2] == (1, KEYS + "a1")
    for span in span_of(b"a", b"b"), span_of(b"a2", b""):
        with pytest.raises(Forgotten):
            first_changes(span)
    # A range is in doubt exactly until the forgotten deletion.
    span = span_of(b"a", b"b")
    with pytest.raises(Forgotten):
        next(SharedWalks(store).find(span, 3, 4))
    store.apply(5, encode_command(Set((("other", ""),))))
    run_to_completion((walk := MissedChanges(store, span, 0, 5)).complete())
    assert [walk.unchanged_until(after) for after in (3, 4)] == [3, 5]
    with pytest.raises(Forgotten):
        walk.rebuild(1)
    # A restore gives one revision to all keys, so that revision may hide a deletion.
    for start in 1, None:
        store.history.deletions.start = start
        with pytest.raises(Forgotten):
            first_changes(span_of(b"a1", b""))


def put_each(store: KeyValueStore, keys: str, first: int = 1) -> None:
    """Put one key in each revision, from the first."""
    for index, key in enumerate(keys, first):
        request = Put(key.encode())
        store.apply(index, encode_command(Timestamped(0, EtcdCommand.of(request))))


def test_watches_of_a_range_share_a_walk_that_visits_only_later_changes() -> None:
    store = KeyValueStore(Tuning(etcd_step_keys=2))
    put_each(store, "abcd" * 3)
    walks, span = SharedWalks(store), span_of(b"a", b"z")

    def steps(after: int) -> int:
        return len([*walks.find(span, after, 12)])

    # A step visits two keys or changes. A walk also serves all later revisions.
    assert [*map(steps, (9, 9, 11, 8, 4, 8))] == [3, 0, 0, 4, 6, 0]


def test_watch_that_joins_a_walk_finishes_it_even_if_the_first_has_left() -> None:
    store = KeyValueStore(Tuning(etcd_step_keys=1))
    put_each(store, "abcd")
    walks, span = SharedWalks(store), span_of(b"a", b"z")
    first = walks.find(span, 1, 4)
    next(first)
    first.close()
    walk = run_to_completion(walks.find(span, 1, 4))
    assert [index for [(index, *_)] in walk.rebuild_range(2, 4)] == [2, 3, 4]


def test_walk_is_not_repeated_for_a_watch_that_it_cannot_help() -> None:
    store = KeyValueStore()
    put_each(store, "aabaa")
    forget_previous_values(store)
    walks, span = SharedWalks(store), span_of(b"a", b"z")
    first = run_to_completion(walks.find(span, 4, 5))
    for after in range(1, 4):
        assert run_to_completion(walks.find(span, after, 5)) is first
        assert first.unchanged_until(after) == after


def test_walk_skips_no_change_to_a_key_that_it_has_already_passed() -> None:
    store = KeyValueStore(Tuning(etcd_step_keys=1))
    put_each(store, "abz")
    steps = SharedWalks(store).find(span_of(b"a", b"c"), 2, 3)
    next(steps)
    put_each(store, "ab", 4)
    assert run_to_completion(steps).unchanged_until(2) == 3
