"""Watches: streaming changes, and resuming when a node fails."""

import json
from typing import Any

import pytest
from twisted.internet.defer import CancelledError

from hraftd.client import Compacted, Event, Refused, Unavailable
from hraftd.client.responses import InvalidResponse
from hraftd.client.sse import EventStreamParser, Heartbeat
from tests.client import (
    HEAD,
    HEAD_TIMEOUT,
    SILENT,
    A,
    B,
    C,
    FakeResponse,
    World,
    busy,
    chunk,
)
from tests.client.scripts import event, tell, watched

pytestmark = pytest.mark.usefixtures("both_transports")


def test_watch_resumes_on_the_next_node_after_a_lost_connection() -> None:
    world = World(A, B)
    world[A].otherwise = world[B].otherwise = HEAD
    watch, seen = watched(world, after=3)
    assert world.asked[0].target == "/watch?prefix=p%2F&after=3"
    tell(world[A], "id: 3\n\n", event("set", "p/a", "1", 6))
    world.pass_time()
    world[A].open[-1].say("lost")
    world.pass_time(0.2)
    assert world[B].asked[0].target == "/watch?prefix=p%2F&after=6"
    tell(world[B], "id: 6\n\n", event("set", "p/a", "2", 8))
    world.pass_time()
    assert [one.value for one in seen] == ["1", "2"]
    assert watch.index == 8


def test_resumed_watch_sends_the_cluster_id_along_with_the_last_index() -> None:
    """
    It does so even if an older node omitted the id in between. The program can also
    pass the id, and read it from the watch.
    """
    world = World(A)
    named = HEAD.replace(b"\r\n\r\n", b"\r\nHraftd-Cluster: one\r\n\r\n")
    world[A].script.extend([named, HEAD])
    world[A].otherwise = FakeResponse(410, {"error": "of another cluster"})
    watch, seen = watched(world, after=3)
    assert (watch.index, watch.cluster) == (3, None)
    for index in (4, 5):
        tell(world[A], f"id: {index}\n\n")
        world.pass_time()
        assert (watch.index, watch.cluster) == (index, "one")
        world[A].open[-1].say("lost")
        world.pass_time(0.3)
    assert seen[0].check(Compacted)
    with pytest.raises(Compacted):
        world.result_of(world.client.watch(after=5, cluster="two").__anext__())
    names = [asked.headers.get("hraftd-cluster") for asked in world.asked]
    assert names == [None, "one", "one", "two"]


def test_events_of_one_log_entry_are_delivered_atomically() -> None:
    """
    If the connection is lost in the middle of an entry, all of its changes are still
    delivered once. The watch's index advances only when all of them have been consumed,
    so a program that later resumes after that index misses nothing.
    """
    world = World(A, B)
    world[A].otherwise = world[B].otherwise = HEAD
    watch = world.client.watch("p/", after=3)
    waiting = watch.__anext__()
    world.pass_time()
    tell(world[A], event("set", "p/a", "1", 6, last=False))
    world.pass_time()
    assert not waiting.called
    world[A].open[-1].say("lost")
    world.pass_time(0.2)
    assert world[B].asked[0].target.endswith("after=3")
    tell(world[B], event("set", "p/a", "1", 6, last=False))
    tell(world[B], event("set", "p/b", "1", 6))
    assert (world.result_of(waiting).key, watch.index) == ("p/a", 3)
    assert (world.result_of(watch.__anext__()).key, watch.index) == ("p/b", 6)


def test_index_does_not_fall_back_while_an_entry_is_being_consumed() -> None:
    """A program that saved an older index would get changes twice."""
    world = World(A)
    world[A].otherwise = HEAD
    watch = world.client.watch("p/", after=1)
    waiting = watch.__anext__()
    world.pass_time()
    tell(world[A], "id: 3\n\n")
    world.pass_time()
    tell(world[A], event("set", "p/a", "1", 6, last=False), event("set", "p/b", "1", 6))
    assert (world.result_of(waiting).key, watch.index) == ("p/a", 3)


def test_watch_keeps_only_the_latest_progress_notification() -> None:
    """After days without changes, a watch keeps only the latest index."""
    world = World(A)
    world[A].otherwise = HEAD
    watch = world.client.watch("p/", after=0)
    world.result_of(watch.__aenter__())
    tell(world[A], "id: 0\n\n", event("set", "p/a", "1", 1))
    for index in range(2, 1000):
        tell(world[A], f"id: {index}\n\n")
    world.pass_time()
    assert world.result_of(watch.__anext__()).index == 1
    assert watch.index == 999


def test_watch_raises_compacted_when_its_history_is_gone() -> None:
    """The node sends 410, or a ``compacted`` event; the program must read again."""
    world = World(A)
    gone = {"error": "not known here any more", "first": 90}
    world[A].script.append(FakeResponse(410, gone))
    with pytest.raises(Compacted) as raised:
        world.result_of(world.client.watch("p/", after=3).__anext__())
    assert raised.value.first == 90
    world[A].otherwise = HEAD
    _, seen = watched(world, after=3)
    tell(world[A], event("set", "p/a", "1", 6))
    tell(world[A], f"event: compacted\ndata: {json.dumps(gone)}\n\n")
    world.pass_time()
    assert seen[0] == Event("set", "p/a", "1", 6)
    assert seen[1].check(Compacted)
    assert seen[1].value.first == 90


GONE = {"error": "not known here any more", "first": 90, "code": "compacted"}


@pytest.mark.medium
@pytest.mark.parametrize("resync", [False, True])
@pytest.mark.parametrize(
    "response",
    [
        FakeResponse(410, GONE),
        HEAD + chunk(f"event: compacted\ndata: {json.dumps(GONE)}\n\n".encode()),
    ],
    ids=["status", "event"],
)
def test_watch_gets_compacted_changes_from_another_node(
    response: Any, resync: bool
) -> None:
    world = World(A, B)
    world[A].script.append(response)
    world[A].otherwise = world[B].otherwise = HEAD
    _, seen = watched(world, after=3, resync=resync)
    world.pass_time(1)
    assert world[B].asked[0].target.endswith("after=3")
    tell(world[B], event("set", "p/a", "1", 95))
    world.pass_time()
    # From this index on, the first node is useful again.
    world[B].open[-1].say("lost")
    world.pass_time(1)
    tell(world[A], event("set", "p/a", "2", 96))
    world.pass_time()
    assert [change.value for change in seen] == ["1", "2"]


@pytest.mark.medium
@pytest.mark.parametrize("nodes", [(A, B), (B, A)])
@pytest.mark.parametrize(
    "other",
    [FakeResponse(410, GONE), busy(), SILENT, HEAD + chunk(b"id: 3\n\n") + chunk(b"")],
    ids=["compacted", "busy", "silent", "cut off"],
)
def test_watch_raises_compacted_after_asking_each_node_once(
    other: Any, nodes: tuple[str, str]
) -> None:
    """A node that is down or cut off must not keep the watch waiting forever."""
    world = World(*nodes)
    world[A].otherwise, world[B].otherwise = FakeResponse(410, GONE), other
    with pytest.raises(Compacted) as raised:
        world.result_of(world.client.watch("p/", after=3).__anext__())
    assert (raised.value.first, raised.value.code) == (GONE["first"], "compacted")
    watches = {
        node: sum(each.target.startswith("/watch") for each in world[node].asked)
        for node in nodes
    }
    assert watches[A] == 1
    # A node that was silent before the 410 has had only a short timeout.
    assert 1 <= watches[B] <= (1 if (other, nodes[0]) == (SILENT, A) else 2)


@pytest.mark.parametrize("failures", [[], [SILENT]])
def test_watch_gets_compacted_changes_from_a_member_that_it_was_not_given(
    failures: list[str],
) -> None:
    """One name may stand for all nodes, and one of them may hang."""
    world = World(A, B)
    world.client = world.new_client((A,))
    members = {"nodes": [{"http": A}, {"http": None}, {"http": B}]}
    world[A].script.extend(
        [FakeResponse(410, GONE), *failures, FakeResponse(200, members)]
    )
    world[B].otherwise = HEAD
    _, seen = watched(world, after=3)
    world.pass_time(2)
    tell(world[B], event("set", "p/a", "1", 4))
    world.pass_time()
    assert seen == [Event("set", "p/a", "1", 4)]


@pytest.mark.parametrize(
    ("first", "other", "winner"),
    [
        (90, {"first": 89}, B),
        (90, {"first": 90}, A),
        (90, {"first": 91}, A),
        (90, {"first": None}, A),
        (None, {"first": 89}, A),
        (90, {"first": 89, "code": "unknown_index"}, A),
    ],
)
def test_compacted_is_that_of_the_node_whose_history_reaches_back_furthest(
    first: int | None, other: dict[str, Any], winner: str
) -> None:
    world = World(A, B)
    world[A].otherwise = FakeResponse(410, GONE | {"error": A, "first": first})
    world[B].otherwise = FakeResponse(410, GONE | {"error": B} | other)
    with pytest.raises(Compacted, match=winner):
        world.result_of(world.client.watch("p/", after=3).__anext__())


@pytest.mark.parametrize(("members", "repeats"), [((B, C), 4), ((A, B, C), 0)])
def test_load_balancer_is_asked_twice_for_each_member_that_is_out_of_reach(
    members: tuple[str, ...], repeats: int
) -> None:
    world = World(A)
    nodes = FakeResponse(200, {"nodes": [{"http": it} for it in members]})
    world[A].script.extend([FakeResponse(410, GONE), nodes])
    world[A].otherwise = FakeResponse(410, GONE)
    with pytest.raises(Compacted):
        world.result_of(world.client.watch("p/", after=3).__anext__())
    assert sum("/watch" in it.target for it in world.asked) == 1 + repeats


def test_watch_that_gives_up_reports_the_last_code() -> None:
    world = World(A)
    world[A].otherwise = FakeResponse(503, {"error": "no", "code": "no_leader"})
    with pytest.raises(Unavailable) as raised:
        world.result_of(world.client.watch(after=0).__aenter__())
    assert raised.value.code == "no_leader"


def test_resync_lists_all_keys_as_of_one_index_and_then_continues() -> None:
    """
    With ``resync``, a gap produces an event of its own, then all keys, then the changes
    since. The changes made between the pages are part of the listing. The watch's index
    advances to the listing's index only when the whole listing has been consumed.
    """
    world = World(A)

    def page(index: int, key: str, *, more: bool) -> FakeResponse:
        item = {"key": key, "value": "1", "index": 7}
        return FakeResponse(200, {"index": index, "keys": [item], "more": more})

    between_pages = event("set", "p/a", "2", 51, last=False)
    between_pages += event("set", "p/c", "gone", 51) + event("delete", "p/c", None, 52)
    world[A].script.extend(
        [
            FakeResponse(410, {"error": "gone"}),
            HEAD + chunk(b"id: 49\n\n" + event("set", "p/a", "0", 50).encode()),
            page(50, "p/a", more=True),
            page(52, "p/b", more=False),
            HEAD + chunk(between_pages.encode()),
        ]
    )
    watch = world.client.watch("p/", after=3, resync=True)
    for expected, index in (
        (Event("resync", "", None, 52), 3),
        (Event("set", "p/a", "2", 51), 3),
        (Event("set", "p/b", "1", 7), 52),
    ):
        assert world.result_of(watch.__anext__()) == expected
        assert watch.index == index
    assert [asked.target for asked in world.asked][1:] == [
        "/watch?prefix=p%2F",
        "/key?prefix=p%2F&limit=1000&level=linearizable",
        "/key?prefix=p%2F&after=p%2Fa&limit=1000&level=linearizable",
        "/watch?prefix=p%2F&after=50",
    ]
    tell(world[A], event("set", "p/c", "3", 53))
    assert world.result_of(watch.__anext__()) == Event("set", "p/c", "3", 53)


@pytest.mark.medium
def test_resync_keeps_retrying_until_a_leader_is_available() -> None:
    """The watch keeps retrying while no node can list the keys."""
    world = World(A, timeout=1.0)
    is_back = False

    def answer(asked: Any) -> Any:
        if asked.target.startswith("/watch"):
            return (
                FakeResponse(410, {"error": "gone"})
                if "after=3" in asked.target
                else HEAD
            )
        return (
            FakeResponse(200, {"index": 9, "keys": [], "more": False})
            if is_back
            else busy()
        )

    world[A].otherwise = answer
    watch = world.client.watch("p/", after=3, resync=True)
    waiting = watch.__anext__()
    world.pass_time(30.0)
    assert not waiting.called
    is_back = True
    assert world.result_of(waiting) == Event("resync", "", None, 9)


def test_watch_that_cannot_start_raises_unavailable_within_the_timeout() -> None:
    world = World(A, timeout=3.0)
    world.network.sites.clear()
    with pytest.raises(Unavailable, match="connection refused"):
        world.result_of(world.client.watch().__aenter__(), 3.5)


@pytest.mark.medium
def test_open_watch_keeps_reconnecting_unless_its_reconnect_timeout_expires() -> None:
    for patience in (None, 5.0):
        world = World(A, timeout=3.0)
        world[A].otherwise = HEAD
        _, seen = watched(world, after=3, reconnect_timeout=patience)
        tell(world[A], "id: 4\n\n")
        del world.network.sites[A]
        world[A].open[-1].say("lost")
        world.pass_time(30.0)
        if patience is None:
            assert seen == []
            world.network.sites[A] = world[A]
            world.pass_time(1.5)
            tell(world[A], event("set", "p/a", "1", 6))
            world.pass_time()
            assert seen == [Event("set", "p/a", "1", 6)]
        else:
            assert seen[0].check(Unavailable)


def test_reconnect_timeout_starts_anew_for_each_outage_of_a_quiet_cluster() -> None:
    world = World(A)
    world[A].otherwise = HEAD
    _, seen = watched(world, after=3, reconnect_timeout=5.0)
    for _ in range(3):
        del world.network.sites[A]
        world[A].open[-1].say("lost")
        world.pass_time(1.0)
        world.network.sites[A] = world[A]
        world.pass_time(10.0)
        assert seen == []


@pytest.mark.medium
def test_watch_backs_off_from_a_node_that_disconnects_immediately() -> None:
    """Connecting only to be disconnected again does not count as progress."""
    world = World(A)
    world[A].otherwise = HEAD + b"0\r\n\r\n"
    watched(world, after=3)
    world.pass_time(20.0)
    assert 10 < len(world.asked) < 60


@pytest.mark.medium
def test_slow_watch_consumer_applies_backpressure() -> None:
    """The connection is not read, so changes do not fill the program's memory."""
    world = World(A)
    world[A].otherwise = HEAD
    watch = world.client.watch("p/", after=0)
    world.result_of(watch.__aenter__())
    for index in range(1, 101):
        tell(world[A], event("set", "p/a", f"{index} {'x' * 20_000}", index))
        world.pass_time()
    assert watch._feed._stream._body._is_paused
    # A real connection would pause here. The in-memory one does not, so all arrive.
    for index in range(1, 101):
        assert world.result_of(watch.__anext__()).index == index
    assert not watch._feed._stream._body._is_paused


def test_node_without_watch_support_is_not_retried_forever() -> None:
    world = World(A)
    world[A].otherwise = FakeResponse(404, {"error": "there is nothing at this path"})
    with pytest.raises(Refused):
        world.result_of(world.client.watch().__aenter__(), 0.1)


def test_cancelled_watch_disconnects_and_resumes_on_the_next_iteration() -> None:
    world = World(A)
    world[A].otherwise = HEAD
    watch = world.client.watch("p/", after=3)
    waiting = watch.__anext__()
    world.pass_time()
    tell(world[A], "id: 8\n\n")
    world.pass_time()
    with pytest.raises(RuntimeError):
        watch.__anext__()
    waiting.cancel()
    with pytest.raises(CancelledError):
        world.result_of(waiting)
    world.pass_time()
    assert not world[A].open
    watch.__anext__()
    world.pass_time(0.2)
    assert world.asked[-1].target.endswith("after=8")


def test_ending_a_watch_closes_its_connection() -> None:
    """A watch ends when it or its client is closed, or when it is garbage-collected."""
    world = World(A)
    world[A].otherwise = HEAD
    watch, seen = watched(world, after=3)
    world.result_of(watch.close())
    world.pass_time()
    assert not world[A].open
    assert seen[0].check(StopAsyncIteration)

    forgotten = world.client.watch("p/", after=3)
    world.result_of(forgotten.__aenter__())
    assert world[A].open
    del forgotten
    world.pass_time()
    assert not world[A].open

    _, seen = watched(world, after=3)
    assert world[A].open
    world.result_of(world.client.close())
    world.pass_time()
    assert not world[A].open
    assert seen


def test_heartbeat_is_parsed_alike_whole_and_in_pieces() -> None:
    text = b'event: heartbeat\nid: 7\ndata: {"staleness": 0.25}\n\n'
    for pieces in ([text], [text[:9], text[9:]]):
        parser = EventStreamParser()
        entries = [entry for piece in pieces for entry in parser.receive(piece)]
        assert entries == [((), 7)]
        assert parser.heartbeats == [Heartbeat(0.25, is_caught_up=True)]


def test_events_are_parsed_however_the_stream_is_split() -> None:
    text = (
        'event: set\ndata: {"key": "a", "value": "\N{SNOWMAN}", "index": 4}\n\n'
        ": nothing\n\n\n"
        'event: delete\nid: 4\ndata: {"key":\ndata: "b", "index": 4}\n\n'
        "id:5\r\n\r\nignored: yes\ndata: {}\n\nevent: alone\n\n"
    ).encode()
    group = (Event("set", "a", "\N{SNOWMAN}", 4), Event("delete", "b", None, 4))
    for size in (1, 2, 3, 7, len(text)):
        changes = EventStreamParser()
        seen = []
        for begin in range(0, len(text), size):
            seen += changes.receive(text[begin : begin + size])
        assert seen == [(group, 4), ((), 5)]
    with pytest.raises(InvalidResponse):
        list(EventStreamParser().receive(b"data: \xff\n\n"))


@pytest.mark.parametrize(
    "wrong",
    [
        "event: set\nid: 4\ndata: [\n\n",
        "event: set\nid: 4\ndata: {}\n\n",
        'event: set\nid: x\ndata: {"key": "a", "value": "b", "index": 4}\n\n',
    ],
)
def test_malformed_event_makes_the_watch_resume_on_the_next_node(wrong: str) -> None:
    world = World(A, B)
    world[A].otherwise = world[B].otherwise = HEAD
    watched(world, after=3)
    tell(world[A], wrong)
    world.pass_time(0.3)
    assert world[B].asked


@pytest.mark.medium
@pytest.mark.parametrize("timeout", [0.5, 2, 10])
@pytest.mark.parametrize("method", ["watch", "mirror"])
def test_frozen_first_node_costs_one_short_delay(method: str, timeout: float) -> None:
    world = World(A, B, timeout=timeout)
    listing = FakeResponse(200, {"index": 1, "keys": [], "more": False})
    world[B].otherwise = lambda asked: HEAD if "/watch" in asked.target else listing
    # Only the first call waits for the frozen node.
    for seconds in (min(timeout, HEAD_TIMEOUT + 0.1), 0.05):
        world.result_of(getattr(world.client, method)("").__aenter__(), seconds)
    world.result_of(world.client.close())


def test_watch_gives_up_on_frozen_nodes_within_the_timeout() -> None:
    world = World(A, B, timeout=2)
    with pytest.raises(Unavailable):
        world.result_of(world.client.watch().__aenter__(), 2.1)


def test_watch_starts_even_if_every_node_is_slow() -> None:
    world = World(A)

    def respond_slowly(_: object) -> str:
        world.clock.callLater(3 * HEAD_TIMEOUT, world[A].connections[-1].say, HEAD)
        return SILENT

    world[A].otherwise = respond_slowly
    world.result_of(world.client.watch(after=0).__aenter__())


def test_slow_node_gets_a_full_chance_to_deliver_discarded_changes() -> None:
    world = World(A, B)
    world[A].script.extend([SILENT, HEAD])
    world[B].otherwise = FakeResponse(410, {"error": "gone", "code": "compacted"})
    world.result_of(world.client.watch(after=1).__aenter__())
