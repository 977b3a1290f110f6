"""However late a remote call is retried, its command runs at most once."""

import json
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest
from attrs import define
from twisted.internet.defer import Deferred
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Site

from hraftd.client.failover import retry
from hraftd.common.tuning import SharedTuning, Tuning
from hraftd.replicated import OutcomeUnknown, Remote, TwistedRemote
from hraftd.replicated.remote.callee import MemberCallee
from hraftd.replicated.remote.queries import RemoteInterface
from hraftd.server.requests.refusals import Refusal
from tests.replicated.clusters import processes
from tests.replicated.tally import Tally
from tests.replicated.virtual import VirtualMembers
from tests.tools.network import Network
from tests.tools.nodes import NodeProcess
from tests.tools.processes import DEADLINE, until
from tests.tools.seeds import SEED

__all__ = ["processes"]

#: With this many calls, the small table has forgotten all earlier ones.
TABLE_KEYS = 6
SMALL_TABLE = Tuning(shared=SharedTuning(segment_keys=2, segments=TABLE_KEYS // 2))


class Callers:
    """Makes remote calls to a cluster in virtual time."""

    def __init__(self, names="abc", tuning=SMALL_TABLE):
        self.cluster = VirtualMembers(Tally, names, trailing=0, tuning=tuning)
        #: When each call was first attempted.
        self.began = {}

    def send(self, member, name):
        """Make an attempt, and return a list that will hold its result or code."""
        running = self.cluster.machines[member].running
        service, now = self.cluster.services[member], self.cluster.now
        interface = RemoteInterface(service.replica.application)
        callee = MemberCallee(interface, service, running, running.clock, Random(0))
        call, answers = ("add", json.dumps({"name": name}).encode(), name), []
        try:
            if name in self.began:
                pending = callee.retry(*call, now - self.began[name] + 0.001)
            else:
                self.began[name] = now
                pending = callee.call(*call)
        except Refusal as refusal:
            return [refusal.code.value]
        pending.as_deferred().addCallbacks(
            int, lambda failure: failure.value.code.value
        ).addBoth(answers.append)
        return answers

    def ask(self, member, name):
        answers = self.send(member, name)
        self.cluster.until(lambda: answers)
        return answers[0]

    def fill(self, member, count=TABLE_KEYS):
        for _ in range(count):
            assert self.ask(member, f"filler {len(self.began)}") == 1

    def lose(self, name):
        """Begin a call whose first attempt never arrives."""
        self.began[name] = self.cluster.now


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(SEED, SEED + 5))
def test_no_command_runs_twice_in_a_random_history(seed):
    random, callers = Random(seed), Callers()
    cluster, attempts = callers.cluster, []
    for step in range(120):
        member, dice = random.choice("abc"), random.random()
        if cluster.machines[member].running is None:
            cluster.machines[member].start()
        elif dice < 0.06:
            cluster.kill(member)
        elif dice < 0.15:
            cluster.machines[member].server.take_snapshot().addErrback(lambda _: None)
        elif dice < 0.25:
            callers.lose(str(step))
        else:
            is_new = dice < 0.6 or not callers.began
            name = str(step) if is_new else random.choice([*callers.began][-20:])
            attempts.append((name, callers.send(member, name)))
        cluster.run(random.choice([0.001, 0.05, 0.3]))
    for machine in cluster.machines.values():
        if machine.running is None:
            machine.start()
    cluster.run(5)
    runs = cluster.state("a").runs
    assert set(runs.values()) == {1}
    assert all(name in runs for name, answers in attempts if answers == [1])
    seen = Counter(answer for _, answers in attempts for answer in answers)
    assert seen.keys() >= {1, "call_forgotten"}


def test_restarted_member_knows_how_old_its_forgotten_calls_are():
    callers = Callers("a")
    cluster = callers.cluster
    assert callers.ask("a", "forgotten") == 1
    callers.fill("a")
    cluster.run(5)
    callers.lose("lost")
    assert callers.ask("a", "recorded") == 1
    cluster.stop("a")
    cluster.run(2)
    cluster.restart("a", Tally)
    answers = [callers.ask("a", name) for name in ("forgotten", "lost", "recorded")]
    assert answers == ["call_forgotten", 1, 1]
    assert set(cluster.state("a").runs.values()) == {1}


def test_member_that_lags_does_not_trust_its_own_table():
    callers = Callers()
    cluster = callers.cluster
    cluster.lead("a")
    replica = cluster.services["c"].replica
    replica.poll = lambda: None
    assert callers.ask("a", "early") == 1
    callers.fill("a")
    answers = callers.send("c", "early")
    cluster.run(0.1)
    del replica.poll
    cluster.until(lambda: answers)
    assert answers == ["call_forgotten"]
    assert cluster.state("a").runs["early"] == 1


@pytest.mark.medium
@pytest.mark.parametrize("ran_before", [False, True])
def test_attempt_that_waited_for_a_suspended_member_does_not_run_again(ran_before):
    callers = Callers()
    cluster = callers.cluster
    cluster.lead("a")
    if ran_before:
        assert callers.ask("a", "repeated") == 1
        callers.fill("a", TABLE_KEYS - 1)
        cluster.run(0.2)
    cluster.pause("c")
    if ran_before:
        callers.fill("a", 1)
    else:
        assert callers.ask("a", "repeated") == 1
        callers.fill("a")
    # A pause of half a second counts as a suspension. For a second afterwards, the
    # member assumes that any request may have waited since the pause began.
    cluster.run(2)
    cluster.resume("c")
    cluster.run(0.2)
    # Like a first attempt, this one states no age.
    del callers.began["repeated"]
    assert callers.ask("c", "repeated") == "stale"
    cluster.run(2)
    assert callers.ask("c", "new") == 1
    assert cluster.state("a").runs["repeated"] == 1


@pytest.mark.medium
@pytest.mark.parametrize("later_calls", [0, TABLE_KEYS])
def test_attempt_that_a_cut_off_leader_held_does_not_run_again(
    later_calls, monkeypatch
):
    monkeypatch.setattr("tests.replicated.virtual.CALL_SECONDS", 10.0)
    callers = Callers()
    cluster = callers.cluster
    cluster.lead("a")
    cluster.isolate("a")
    held = callers.send("a", "repeated")
    cluster.run(2)
    assert callers.ask("b", "repeated") == 1
    callers.fill("b", later_calls)
    cluster.heal()
    cluster.until(lambda: held)
    cluster.run(2)
    assert held == ["outcome_unknown" if later_calls else 1]
    assert cluster.state("b").runs["repeated"] == 1


def test_leader_refuses_an_attempt_that_the_network_held_until_it_was_forgotten():
    callers = Callers()
    cluster = callers.cluster
    cluster.lead("a")
    cluster.until_checkpoint()
    cluster.block("b", "a")
    held = callers.send("b", "repeated")
    cluster.run(0.05)
    assert callers.ask("a", "repeated") == 1
    callers.fill("a")
    cluster.heal()
    cluster.until(lambda: held)
    assert cluster.state("a").runs["repeated"] == 1


def test_suspended_member_takes_calls_at_once_if_none_has_been_forgotten():
    callers = Callers()
    cluster = callers.cluster
    cluster.lead("a")
    cluster.pause("c")
    assert callers.ask("a", "repeated") == 1
    cluster.run(2)
    cluster.resume("c")
    cluster.run(0.2)
    callers.began.clear()
    assert [callers.ask("c", name) for name in ("repeated", "new")] == [1, 1]
    assert cluster.state("a").runs == {"repeated": 1, "new": 1}


def test_retry_is_final_if_only_the_result_is_forgotten():
    callers = Callers("a", Tuning(outcome_bytes=0))
    assert [callers.ask("a", "x") for _ in range(2)] == [1, "call_forgotten"]


class SilentMember(Resource):
    """Drops every request for 15 seconds, and then always gives one response."""

    isLeaf = True

    def __init__(self, clock, status, content):
        super().__init__()
        self._clock, self._status, self._content = clock, status, content
        #: For each attempt: its key, its stated age, and when it arrived.
        self.attempts = []

    def render_GET(self, request):
        """Answer the client's probes."""
        return b""

    def render_POST(self, request):
        [age], now = request.args.get(b"age", [0]), self._clock.seconds()
        self.attempts.append((request.getHeader("Idempotency-Key"), float(age), now))
        if now < 15:
            request.transport.abortConnection()
            return NOT_DONE_YET
        request.setResponseCode(self._status)
        request.setHeader("Content-Type", "application/json")
        return json.dumps(self._content).encode()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("status", "content"),
    [
        (200, {"result": 1}),
        (400, {"error": "unknown query parameter 'age'", "code": "invalid_request"}),
        (409, {"error": "cannot tell", "code": "call_forgotten"}),
    ],
)
def test_late_retry_states_its_age_and_accepts_a_final_answer(status, content):
    network = Network()
    member = SilentMember(network.clock, status, content)
    network.sites["a:1"] = Site(member, reactor=network.clock)
    remote = TwistedRemote(Tally, "a:1", reactor=network.reactor, timeout=300)
    outcomes = []
    call = Deferred.fromCoroutine(remote.call_with_key("k", Tally.add, "x"))
    call.addErrback(lambda failure: failure.type).addCallback(outcomes.append)
    network.advance(20, step=0.25)
    assert outcomes == [1 if status == 200 else OutcomeUnknown]
    assert {key for key, _, _ in member.attempts} == {'"k"'}
    # A retry states its age once the call is ten seconds old (REPEATED_FOR).
    assert all(age >= at for _, age, at in member.attempts if at > 10.5)
    Deferred.fromCoroutine(remote.close())


@define(eq=False)
class TallyMember(NodeProcess):
    def arguments(self):
        options = {"id": self.id, "data": str(self.data_dir)}
        options |= {"haddr": self.http, "raddr": self.raft}
        return [sys.executable, "-m", "tests.replicated.tally", json.dumps(options)]


@pytest.mark.slow
def test_call_outlasts_a_member_that_dies_while_running_it(processes, monkeypatch):
    monkeypatch.setattr(retry, "REPEATED_FOR", 0.2)
    member = TallyMember(processes._directory / "a", "a")
    processes.nodes.append(member)
    with monkeypatch.context() as patch:
        patch.setenv("DIE_IN_CALL", "x")
        member.launch()
    tally = Remote(Tally, member.http, timeout=DEADLINE)
    with ThreadPoolExecutor() as pool, tally:
        call = pool.submit(tally.call, Tally.add, "x")
        until(lambda: not member.is_running, "the member has died")
        member.launch()
        assert call.result() == 1
        assert tally.read(Tally.counts) == {"x": 1}
