"""
etcd's member calls, sent while the member that they concern asks to join.

Each race sends a few overlapping requests to random nodes, over slow links and disks.
Their outcomes and the resulting members must fit some order of the requests.
"""

import json
from itertools import permutations
from math import inf
from random import Random
from typing import TYPE_CHECKING, Any, NamedTuple
from unittest.mock import patch

import pytest
from attrs import define
from twisted.internet.defer import Deferred

from hraftd.interfaces import (
    AddServer,
    ClientRequest,
    RemoveServer,
    TransferLeadership,
)
from hraftd.raft.errors import ChangeInProgress
from hraftd.server.raft_server import RaftServer
from tests.etcd_api.members import ADD, LIST, MOVE, PROMOTE, REMOVE, Members, url_of
from tests.tools.seeds import SEED
from tests.tools.servers import member

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from tests.tools.servers import Message
    from tests.web import Answer

JOIN = "join"

#: Parts of the messages with which a request may be refused.
REASONS = ("already exists", "not found", "stays out", "can only promote", "transferee")

#: Seconds: the test's resolution, and the delays of a link or a disk.
STEP = 0.01
DELAYS = (0.0, 0.0, 0.01, 0.03, 0.08)


class State(NamedTuple):
    """What the cluster knows about one name and its address."""

    #: ``unknown``, ``added``, ``started`` or ``removed``.
    stage: str = "unknown"
    #: ``None`` if the cluster has chosen the id without telling anybody.
    id: str | None = None
    is_learner: bool = False


@define(eq=False)
class Request:
    method: str
    name: str
    #: The member to remove or promote, or the one that was added.
    id: str | None = None
    is_learner: bool = False
    began: float = inf
    ended: float = inf
    #: ``ok``, the reason for a refusal, or ``None`` if either is possible.
    outcome: str | None = None
    #: A response that is neither an outcome nor a request to try again.
    unexpected: bytes | None = None

    def record(self, answer: Answer, now: float) -> None:
        self.ended = now
        if answer.code == 200:
            self.outcome = "ok"
            self.id = answer.json.get("member", {}).get("ID", self.id)
        for reason in REASONS:
            if reason.encode() in answer.body:
                self.outcome = reason
        is_busy = b"try again" in answer.body or b"catching up" in answer.body
        # This runs in a callback, where a failed assertion would only be logged.
        if not self.outcome and not (is_busy and self.method != ADD):
            self.unexpected = answer.body


def effects(request: Request, state: State) -> Iterator[tuple[str, State]]:
    """Yield each outcome that a request may have, with the state that it leaves."""
    is_member = state.stage in ("added", "started")
    if request.method == ADD:
        added = State("added", request.id, request.is_learner)
        yield ("already exists", state) if is_member else ("ok", added)
    elif request.method == JOIN:
        started = state._replace(stage="started")
        yield ("stays out", state) if state.stage == "removed" else ("ok", started)
    elif not is_member or state.id != request.id:
        yield "not found", state
        if request.method == REMOVE:
            # Overlapping removals of one member may all succeed.
            yield "ok", state
    elif request.method == REMOVE:
        yield "ok", State("removed")
    else:
        # The learner need not have caught up.
        yield "can only promote", state
        # A new voter is a learner too, until it has caught up.
        if state.stage == "started":
            yield "ok", state._replace(is_learner=False)


def possible_states(state: State, requests: Sequence[Request]) -> set[State]:
    """Return the states after all orders that explain the requests' outcomes."""
    states = set() if requests else {state}
    for request in requests:
        if all(other.ended >= request.began for other in requests):
            others = [other for other in requests if other is not request]
            if request.outcome is None:
                states |= possible_states(state, others)
            for outcome, after in effects(request, state):
                if request.outcome in (outcome, None):
                    states |= possible_states(after, others)
    return states


class Races:
    """Three voters, and one race after another for new members."""

    def __init__(self, rng: Random) -> None:
        self.rng, self.cluster = rng, Members()
        self.group = self.cluster.group

    def send(self, request: Request, node: str) -> None:
        me, now = member(request.name), self.group.clock.seconds
        path, headers = f"/v3/{request.method}", {}
        fields: dict[str, object] = {"ID": request.id}
        if request.method == JOIN:
            path, headers = "/join?forward", {"Hraftd-Applicant": "new"}
            fields = {"id": me.id, "addr": me.raft, "http": me.http}
        elif request.method == ADD:
            fields = {"peerURLs": [url_of(me.id)], "isLearner": request.is_learner}
        elif request.method == MOVE:
            fields = {"targetID": request.id}
        request.began = now()
        body = json.dumps(fields).encode()
        answer = self.cluster.start(node, "POST", path, body, headers)
        answer.addCallback(lambda it: request.record(it, now()))

    def wait_for(self, *requests: Request) -> None:
        deadline = self.group.clock.seconds() + 30
        while any(request.ended == inf for request in requests):
            assert self.group.clock.seconds() < deadline, "a request hangs"
            self.cluster.network.settle(STEP)
        assert [it.unexpected for it in requests] == [None] * len(requests)

    def ask(self, request: Request) -> Request:
        self.send(request, self.group.leader().server_id)
        self.wait_for(request)
        return request

    def set_delays(self, name: str, delays: Sequence[float]) -> None:
        for pair in permutations([*"abc", name], 2):
            path = self.group.network.path(*pair)
            # Calls must be able to overtake the leader's probe of the new server.
            factor = 3 if name in pair else 1
            path.fastest = path.slowest = factor * self.rng.choice(delays)
        for each in "abc":
            disk = self.group.disk(each)
            disk.fastest = disk.slowest = self.rng.choice(delays)

    def race(self, name: str) -> None:
        rng, other = self.rng, f"beside-{name}"
        self.group.start(name)
        history, number = [], None
        calls = [(ADD, name), (ADD, name), (ADD, other), (JOIN, name)]
        self.set_delays(name, DELAYS)
        if rng.random() < 0.7:
            history.append(self.ask(Request(ADD, name, None, rng.random() < 0.5)))
            number = history[0].id
            calls += [(REMOVE, name)] * 6 + [(PROMOTE, name)]
            if rng.random() < 0.2:
                history.append(self.ask(Request(JOIN, name)))
        chosen = [(JOIN, name), *rng.choices(calls, k=rng.choice((1, 2, 3)))]
        racing = [Request(*call, number, rng.random() < 0.5) for call in chosen]
        rng.shuffle(racing)
        for request in racing:
            self.send(request, rng.choice("abc"))
            self.cluster.network.settle(*[STEP] * rng.choice((0, 1, 3, 6, 12)))
        self.wait_for(*racing)
        self.set_delays(name, [0.0])
        self.group.ticks(12)
        # Another attempt to join shows whether the member is kept out.
        for last in ([], [Request(JOIN, name)]):
            history += [*racing, *map(self.ask, last)]
            racing = []
            listed = self.cluster.call("a", LIST, linearizable=True)["members"]
            for each in (name, other):
                check([it for it in history if it.name == each], listed, each)
        self.cluster.ask("a", "DELETE", f"/nodes/{name}")
        self.group.kill(name)


def check(requests: Sequence[Request], listed: Sequence[Any], name: str) -> None:
    """Check that the requests for a name explain how the cluster lists it."""
    shown = [
        State("started" if "name" in it else "added", it["ID"], "isLearner" in it)
        for it in listed
        if it["peerURLs"] == [url_of(name)]
    ]
    allowed = [
        [] if state.stage in ("unknown", "removed") else [state]
        for state in possible_states(State(), requests)
    ]
    if not any(it.id in {request.id for request in requests} for it in shown):
        shown = [it._replace(id=None) for it in shown]
    history = "\n".join(map(str, requests))
    assert shown in allowed, f"no order of the requests leads to {shown}:\n{history}"


def run(seed: int) -> None:
    races = Races(Random(seed))
    for name in "de":
        races.race(name)
    assert races.group.failures == []


@pytest.mark.medium
@pytest.mark.parametrize("number", range(30))
def test_overlapping_calls_and_joins_take_effect_in_some_order(number: int) -> None:
    run(SEED + number)


# Races that random timing seldom produces.


def held_call(
    races: Races, request: Request, holds: Callable[[Message], bool]
) -> Message:
    """Send a request to a follower, and return the first message that is held."""
    group = races.group
    group.holds = holds
    races.send(request, "b")
    group.until(lambda: races.cluster.network.settle() or bool(group.waiting))
    group.holds = lambda _: False
    return group.waiting.pop()


def with_learner() -> tuple[Races, str | None]:
    """Return a cluster that ``d`` has joined as a learner, and its id."""
    races = Races(Random(0))
    races.group.start("d")
    added = races.ask(Request(ADD, "d", is_learner=True))
    assert races.ask(Request(JOIN, "d")).outcome == "ok"
    races.group.ticks(12)
    return races, added.id


def test_addition_decides_the_vote_of_a_server_that_the_leader_is_probing() -> None:
    races, join = Races(Random(0)), Request(JOIN, "d")
    races.group.start("d")
    races.group.network.block("a", "d")
    races.send(join, "a")
    added = races.ask(Request(ADD, "d", is_learner=True))
    races.group.network.unblock("a", "d")
    races.wait_for(join)
    assert races.cluster.listed("a")[url_of("d")] == (added.id, "d", True)


def test_addition_of_a_learner_fails_if_a_join_overtakes_its_write() -> None:
    races, addition = Races(Random(0)), Request(ADD, "d", is_learner=True)
    races.group.start("d")
    late = held_call(races, addition, lambda it: isinstance(it.request, ClientRequest))
    join = races.ask(Request(JOIN, "d"))
    late.deliver()
    races.wait_for(addition)
    assert (join.outcome, addition.outcome) == ("ok", "already exists")
    listed = races.cluster.call("a", LIST, linearizable=True)["members"]
    check([addition, join], listed, "d")


@pytest.mark.medium
def test_only_the_latest_addition_decides_the_vote() -> None:
    races, join = Races(Random(0)), Request(JOIN, "d")
    races.group.start("d")
    first = races.ask(Request(ADD, "d", is_learner=True))
    races.group.network.block("a", "d")
    races.send(join, "a")
    races.ask(Request(REMOVE, "d", first.id))
    second = races.ask(Request(ADD, "d"))
    races.group.network.unblock("a", "d")
    races.wait_for(join)
    assert races.cluster.listed("a")[url_of("d")] == (second.id, "d", False)


def test_removal_keeps_out_a_server_that_the_leader_is_probing() -> None:
    races, join = Races(Random(0)), Request(JOIN, "d")
    races.group.start("d")
    added = races.ask(Request(ADD, "d"))
    races.group.network.block("a", "d")
    races.send(join, "a")
    assert races.ask(Request(REMOVE, "d", added.id)).outcome == "ok"
    races.group.network.unblock("a", "d")
    races.wait_for(join)
    assert join.outcome == "stays out"


@pytest.mark.medium
def test_late_promotion_does_not_bring_a_member_back() -> None:
    races, number = with_learner()
    promotion = Request(PROMOTE, "d", number)
    late = held_call(races, promotion, lambda it: isinstance(it.request, AddServer))
    assert races.cluster.ask("a", "DELETE", "/nodes/d").code == 200
    late.deliver()
    races.wait_for(promotion)
    assert promotion.outcome == "not found"
    assert url_of("d") not in races.cluster.listed("a")


@pytest.mark.medium
def test_transfer_to_a_member_that_has_left_meanwhile_has_etcds_error() -> None:
    races, number = with_learner()
    assert races.ask(Request(PROMOTE, "d", number)).outcome == "ok"
    move = Request(MOVE, "d", number)
    late = held_call(races, move, lambda it: isinstance(it.request, TransferLeadership))
    assert races.cluster.ask("a", "DELETE", "/nodes/d").code == 200
    late.deliver()
    races.wait_for(move)
    assert move.outcome == "transferee"


def test_removal_succeeds_if_the_member_has_left_meanwhile() -> None:
    races, number = with_learner()
    removal = Request(REMOVE, "d", number)
    late = held_call(races, removal, lambda it: isinstance(it.request, RemoveServer))
    assert races.cluster.ask("a", "DELETE", "/nodes/d").code == 200
    late.deliver()
    races.wait_for(removal)
    assert removal.outcome == "ok"
    assert races.ask(Request(JOIN, "d")).outcome == "stays out"


def test_addition_succeeds_if_the_server_joins_before_a_retry() -> None:
    races, addition = Races(Random(0)), Request(ADD, "d", is_learner=True)

    def is_response_to_write(message: Message) -> bool:
        is_write = isinstance(message.request, ClientRequest)
        return is_write and message.response is not None

    response = held_call(races, addition, is_response_to_write)
    races.group.start("d")
    assert races.ask(Request(JOIN, "d")).outcome == "ok"
    response.lose()
    races.wait_for(addition)
    assert races.cluster.listed("a")[url_of("d")] == (addition.id, "d", True)


def test_new_leader_admits_nobody_until_it_has_applied_its_log(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The log may hold a removal of the same server."""
    cluster = Members()
    monkeypatch.setattr(RaftServer, "is_established_leader", False)
    assert "still applying its log" in cluster.join("d", "a").json["error"]


@pytest.mark.medium
def test_refused_removal_does_not_undo_an_overlapping_one() -> None:
    races, number = with_learner()
    refused = Request(REMOVE, "d", number)
    late = held_call(races, refused, lambda it: isinstance(it.request, RemoveServer))
    assert races.ask(Request(REMOVE, "d", number)).outcome == "ok"
    busy = ChangeInProgress("another change is in progress; try again")
    late._connection.answered(late._number, busy)
    races.wait_for(refused)
    races.group.ticks(12)
    assert races.ask(Request(JOIN, "d")).outcome == "stays out"


def test_slow_join_does_not_promote_a_learner_that_has_joined_meanwhile() -> None:
    races, slow = Races(Random(0)), Request(JOIN, "d")
    races.group.start("d")
    peers, probing = races.group.servers["a"].address_book, Deferred[None]()
    with patch.object(peers, "probe", lambda _: probing):
        races.send(slow, "a")
    added = races.ask(Request(ADD, "d", is_learner=True))
    assert races.ask(Request(JOIN, "d")).outcome == "ok"
    probing.callback(None)
    races.wait_for(slow)
    assert races.cluster.listed("a")[url_of("d")] == (added.id, "d", True)
