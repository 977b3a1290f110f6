"""
An attempt of a write or a remote call runs once or is refused, however late it arrives.

Random histories repeat attempts long after small tables have forgotten their keys. Each
write and each call counts its own runs, so the judge needs no model of those tables.
"""

import json
from collections import Counter
from math import inf
from random import Random
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hraftd.common.tuning import SharedTuning, Tuning
from hraftd.interfaces import ClientRequest
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.kv.commands import Get, Idempotent, Set, Transaction
from hraftd.node.kv.conditions import Absent
from hraftd.node.kv.store import KeyValueStore
from hraftd.replicated.remote.callee import MemberCallee
from hraftd.replicated.remote.queries import RemoteInterface
from hraftd.server.identity.cluster_ids import ClusterId
from hraftd.server.requests.refusals import Refusal
from tests.replicated.tally import Tally
from tests.replicated.virtual import VirtualMembers
from tests.tools.seeds import SEED
from tests.web import OneNode

#: Both tables hold about this many keys.
TABLE_KEYS = 8
SMALL_TABLES = Tuning(
    batch_keys=6,
    shared=SharedTuning(
        idempotency_keys=TABLE_KEYS,
        idempotency_chunk_keys=1,
        segment_keys=2,
        segments=TABLE_KEYS // 2,
    ),
)


class Attempts:
    """A cluster, and the attempts that reach it. Subclasses say what an attempt is."""

    def __init__(self, names="abc", tuning=SMALL_TABLES):
        self.cluster = VirtualMembers(Tally, names, trailing=0, tuning=tuning)
        self._fillers = 0

    def index(self, member):
        return self.cluster.machines[member].running.gateway.applied_index

    def send(self, member, name, since):
        """Make an attempt; return a list that will hold ``"ran"`` or a refusal."""
        answers = []
        try:
            pending = self.submit(self.cluster.machines[member].running, name, since)
        except Refusal as refusal:
            return [refusal]
        outcome = pending.as_deferred()
        outcome.addCallbacks(lambda _: "ran", lambda failure: failure.value)
        outcome.addCallback(answers.append)
        return answers

    def ask(self, member, name, since):
        answers = self.send(member, name, since)
        self.cluster.until(lambda: answers)
        return answers[0]

    def fill(self, member, count=TABLE_KEYS + 2):
        for _ in range(count):
            self._fillers += 1
            name = f"filler{self._fillers}"
            assert self.ask(member, name, self.index(member)) == "ran"

    def hold_forwards(self, member, held, is_held=lambda: True):
        """Keep a member's forwarded commands in a list, instead of sending them."""
        server = self.cluster.machines[member].server
        ask_leader = server.ask_leader

        def ask_or_hold(request, seconds):
            if not (isinstance(request, ClientRequest) and is_held()):
                return ask_leader(request, seconds)
            held.append(request)
            return Deferred()

        server.ask_leader = ask_or_hold

    def deliver(self, request):
        """Let a held command arrive at every node that believes it is the leader."""
        for machine in self.cluster.machines.values():
            if machine.running is not None and machine.server.leads:
                machine.server.serve(request).addErrback(lambda _: None)


class Writes(Attempts):
    def submit(self, running, name, since):
        first, second = Set(((f"1/{name}", ""),)), Set(((f"2/{name}", ""),))
        write = Transaction((Absent(f"1/{name}"),), (first,), (second,))
        return running.gateway.write_batched(write, name, 0, OnFollower.FORWARD, since)

    def runs(self):
        keys = self.cluster.machines["a"].store.records("", None)
        return Counter(key.partition("/")[2] for key, _ in keys)


class Calls(Attempts):
    def submit(self, running, name, since):
        service = self.cluster.services[running.server.server_id]
        interface = RemoteInterface(service.replica.application)
        callee = MemberCallee(interface, service, running, running.clock, Random(0))
        return callee.call("add", json.dumps({"name": name}).encode(), name, since)

    def runs(self):
        return Counter(self.cluster.state("a").runs)


both = pytest.mark.parametrize("kind", [Writes, Calls])


@pytest.mark.medium
@both
@pytest.mark.parametrize("seed", range(SEED, SEED + 2))
def test_nothing_runs_twice_in_a_random_history(kind, seed):
    random, attempts = Random(seed), kind()
    cluster, since, sent, held = attempts.cluster, {}, [], []

    def hold_some(member):
        attempts.hold_forwards(member, held, lambda: random.random() < 0.1)

    for member in "abc":
        hold_some(member)
    for _ in range(300):
        member, dice = random.choice("abc"), random.random()
        machine = cluster.machines[member]
        if machine.running is None:
            machine.start()
            hold_some(member)
        elif dice < 0.02:
            cluster.kill(member)
        elif dice < 0.07:
            machine.server.take_snapshot().addErrback(lambda _: None)
        elif dice < 0.12 and held:
            attempts.deliver(held.pop(random.randrange(len(held))))
        else:
            # A burst is appended before any of it is applied.
            for _ in range(random.choice([1, 1, 1, 2, TABLE_KEYS])):
                name = f"write{len(since)}"
                if since and random.random() < 0.5:
                    name = random.choice([*since][-2 * TABLE_KEYS :])
                since.setdefault(name, attempts.index(member))
                sent.append((name, attempts.send(member, name, since[name])))
        cluster.run(random.choice([0.0, 0.001, 0.02, 0.1]))
    for machine in cluster.machines.values():
        if machine.running is None:
            machine.start()
    cluster.run(3)
    for request in held:
        attempts.deliver(request)
    cluster.run(1)
    runs = attempts.runs()
    assert set(runs.values()) == {1}
    assert all(name in runs for name, answers in sent if answers == ["ran"])
    refusals = [each for _, answers in sent for each in answers if each != "ran"]
    assert "attempt_too_old" in {refusal.code.value for refusal in refusals}


@pytest.mark.medium
@both
@pytest.mark.parametrize(
    ("applied", "unapplied"),
    [(TABLE_KEYS - 2, 0), (TABLE_KEYS, 0), (TABLE_KEYS - 2, 1), (TABLE_KEYS - 2, 4)],
)
def test_held_forward_does_not_run_again(kind, applied, unapplied):
    """It arrives around the moment at which other attempts push its key out."""
    attempts, held = kind(), []
    attempts.cluster.lead("a")
    attempts.hold_forwards("b", held)
    since = attempts.index("a")
    attempts.send("b", "late", since)
    attempts.cluster.until(lambda: held)
    assert attempts.ask("a", "late", since) == "ran"
    attempts.fill("a", applied)
    # Without followers, entries are appended but not applied.
    for member in "bc":
        attempts.cluster.pause(member)
    for number in range(unapplied):
        attempts.send("a", f"unapplied{number}", attempts.index("a"))
    attempts.cluster.run(0.05)
    attempts.deliver(held[0])
    for member in "bc":
        attempts.cluster.resume(member)
    attempts.cluster.run(1)
    assert attempts.runs()["late"] == 1


@pytest.mark.medium
def test_briefly_held_first_attempt_runs_however_fast_the_table_forgets():
    writes, held = Writes(), []
    writes.cluster.lead("a")
    writes.fill("a", 1)
    writes.hold_forwards("b", held)
    writes.send("b", "late", writes.index("a"))
    writes.cluster.until(lambda: held)
    writes.fill("a")
    writes.deliver(held[0])
    writes.cluster.run(0.1)
    assert writes.runs()["late"] == 1


def test_new_leader_first_applies_what_it_has_inherited():
    writes, held = Writes(), []
    cluster, since = writes.cluster, writes.index("a")
    cluster.lead("a")
    writes.hold_forwards("b", held)
    writes.send("b", "late", since)
    cluster.until(lambda: held)
    # The followers get these entries, but never learn that they are committed.
    for member in "bc":
        cluster.block(member, "a")
    for name in ("late", *map(str, range(TABLE_KEYS))):
        writes.send("a", name, since)
    cluster.run(0.05)
    cluster.kill("a")
    while not any(cluster.machines[member].server.leads for member in "bc"):
        cluster.run(0.0002)
    writes.deliver(held[0])
    cluster.heal()
    cluster.restart("a", Tally)
    cluster.until(lambda: len(writes.runs()) > TABLE_KEYS)
    assert writes.runs()["late"] == 1


@pytest.mark.medium
@both
@pytest.mark.parametrize("restarts", [False, True])
def test_refusal_offers_an_index_that_works(kind, restarts):
    attempts, idle_seconds = kind("a"), 5
    since = attempts.index("a")
    attempts.fill("a")
    if restarts:
        attempts.cluster.stop("a")
        attempts.cluster.restart("a", Tally)
    attempts.cluster.run(idle_seconds)
    refusal = attempts.ask("a", "new", since)
    assert (refusal.status, refusal.code.value) == (409, "attempt_too_old")
    assert idle_seconds <= refusal.more["remembered_seconds"] < attempts.cluster.now
    assert "new" not in attempts.runs()
    assert attempts.ask("a", "new", refusal.more["index"]) == "ran"


@both
def test_any_index_will_do_while_nothing_is_forgotten(kind):
    attempts = kind("a")
    attempts.fill("a", 1)
    attempts.cluster.stop("a")
    attempts.cluster.restart("a", Tally)
    assert attempts.ask("a", "new", 0) == "ran"


@both
def test_index_from_another_cluster_is_refused(kind):
    attempts = kind()
    for member in "abc":
        refusal = attempts.ask(member, "new", attempts.index(member) + 1000)
        assert refusal.code.value == "attempt_too_old"
    assert not attempts.runs()


@both
def test_node_that_lags_accepts_an_index_that_it_has_not_reached(kind):
    attempts = kind()
    attempts.cluster.lead("a")
    attempts.cluster.pause("b")
    attempts.fill("a", 2)
    since = attempts.index("a")
    attempts.cluster.resume("b")
    assert attempts.index("b") < since
    assert attempts.ask("b", "new", since) == "ran"


def test_concurrent_attempts_of_a_write_all_get_its_result():
    writes = Writes()
    since = writes.index("a")
    answers = [writes.send(member, "same", since) for member in "abcabc"]
    writes.cluster.until(lambda: all(answers))
    assert answers == [["ran"]] * len(answers)
    assert writes.runs() == {"same": 1}


def test_large_results_cannot_push_a_key_out_before_its_retry_is_applied():
    """How many keys an entry will displace cannot be told from its size."""
    value = "x" * 1000
    shared = SharedTuning(idempotency_bytes=4 * len(value), idempotency_chunk_keys=1)
    writes = Writes("a", Tuning(shared=shared))
    gateway, since = writes.cluster.machines["a"].running.gateway, writes.index("a")
    gateway.write(Set((("large", value),)))
    assert writes.ask("a", "retried", since) == "ran"
    for number in range(5):
        gateway.write(Idempotent(str(number), Transaction((), (Get("large"),))))
    assert writes.ask("a", "retried", since) == "ran"
    assert writes.runs()["retried"] == 1


@pytest.mark.medium
def test_leader_whose_object_is_held_back_still_accepts_calls():
    """Judged by its size alone, each of these calls could be a full batch."""
    tuning = Tuning(shared=SharedTuning(segments=40))
    calls, padding = Calls(tuning=tuning), "x" * 40 * tuning.batch_calls
    calls.cluster.lead("a")
    calls.cluster.services["a"].replica.poll = lambda: None
    for number in range(2 * tuning.shared.remembered_calls // tuning.batch_calls):
        assert calls.ask("b", f"{number}{padding}", calls.index("b")) == "ran"


@pytest.mark.parametrize("origin", ["founded", "restored", "imported", "recovered"])
def test_older_snapshot_makes_earlier_indexes_old_only_after_a_break(origin):
    """Snapshots of 1.1.0 do not say where the history has continued after a break."""
    node, has_break = OneNode(Clock()), origin != "founded"
    index = node.gateway.applied_index
    node.store.history.forget()
    node.store._contents.history_start = None
    if origin == "recovered":
        node.server._identity.cluster_id += f".1.1.{index}.aa"
    with (
        patch.object(KeyValueStore, "was_restored", origin == "restored"),
        patch.object(ClusterId, "is_imported", origin == "imported"),
    ):
        node.gateway.write(Set((("later", ""),)))
        node.clock.pump([0.025] * 40)
    attempts = node.gateway.attempts
    assert attempts.history_start == (index if has_break else 0)
    assert attempts.renew("new", index) == index
    assert (attempts.renew("new", index - 1) is None) == has_break
    assert attempts.seconds_unbroken(index) == inf
    assert (attempts.seconds_unbroken(index - 1) < inf) == has_break


@pytest.mark.medium
def test_leader_keeps_a_bounded_number_of_recent_keys():
    recent = 4
    writes = Writes("a", Tuning(recent_entries=recent))
    writes.fill("a", 5 * recent)
    attempts = writes.cluster.machines["a"].running.gateway.attempts
    assert len(attempts._recent) == recent + 1
