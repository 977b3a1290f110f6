"""A listing never combines two clusters, after whichever request one is replaced."""

from contextlib import suppress
from urllib.parse import parse_qsl, urlsplit

import pytest

from hraftd.client.errors import Compacted
from tests.client import HEAD, A, FakeResponse, ReceivedRequest, World, chunk, done
from tests.client.listings import read_prefix
from tests.client.real_world import RealWorld
from tests.client.scripts import event

OLD = {"a": "old", "b": "old"}
CHANGED = {"a": "changed", "b": "old"}
NEW = {"a": "new", "b": "new"}
OLD_INDEX = 10
UNKNOWN_INDEX = FakeResponse(410, {"error": "unknown", "code": "unknown_index"})


class ReplacedNode:
    """A node that moves to a new cluster after it has answered some requests."""

    def __init__(self, requests: int, new_index: int) -> None:
        self.world = World(A)
        self.world.client._session.page_keys = 1
        self.world[A].otherwise = self.respond
        self.requests, self.new_index = requests, new_index
        self.status_is_allowed = self.ends_old_stream = True

    def respond(self, request: ReceivedRequest) -> FakeResponse | bytes:
        is_old = len(self.world.asked) <= self.requests
        cluster, values = ("old", OLD) if is_old else ("new", NEW)
        index = OLD_INDEX if is_old else self.new_index
        target = urlsplit(request.target)
        if target.path == "/status":
            if not self.status_is_allowed:
                return FakeResponse(403, b"Forbidden")
            return FakeResponse(200, {"cluster": cluster})
        if request.method == "PUT":
            return done(index)
        if target.path == "/key":
            query = dict(parse_qsl(target.query))
            if query.get("cluster", cluster) != cluster:
                return UNKNOWN_INDEX
            after = query.get("after", "")
            key, *rest = (key for key in values if key > after)
            keys = [{"key": key, "value": values[key], "index": index}]
            page = {"index": index, "keys": keys, "more": bool(rest)}
            return FakeResponse(200, page | {"cluster": cluster} if rest else page)
        if request.headers.get("hraftd-cluster", cluster) != cluster:
            return UNKNOWN_INDEX
        head = HEAD[:-2] + f"Hraftd-Cluster: {cluster}\r\n\r\n".encode()
        if is_old and self.ends_old_stream:
            # The old cluster's last change is still on its way when the stream ends.
            change = event("set", "a", "changed", OLD_INDEX + 1)
            return head + chunk(change.encode()) + chunk(b"")
        return head


NEW_INDEXES = [1, OLD_INDEX, OLD_INDEX + 1, 1000]


@pytest.mark.medium
@pytest.mark.parametrize("new_index", NEW_INDEXES)
@pytest.mark.parametrize("requests", range(6))
def test_mirror_shows_only_states_that_existed(requests: int, new_index: int) -> None:
    world = ReplacedNode(requests, new_index).world
    shown = []
    mirror = world.client.mirror(on_change=lambda keys: shown.append(dict(keys)))
    world.result_of(mirror.start())
    shown.append(dict(mirror))
    world.until(lambda: mirror == NEW)
    assert [state for state in shown if state not in (OLD, CHANGED, NEW)] == []


@pytest.mark.medium
@pytest.mark.parametrize("new_index", NEW_INDEXES)
@pytest.mark.parametrize("requests", range(7))
def test_export_reads_one_cluster_or_fails(requests: int, new_index: int) -> None:
    world = ReplacedNode(requests, new_index).world
    with suppress(Compacted):
        assert world.result_of(read_prefix(world.client, "")) in (OLD, NEW)


@pytest.mark.medium
@pytest.mark.parametrize("new_index", NEW_INDEXES)
@pytest.mark.parametrize("status_is_allowed", [True, False])
def test_wait_is_not_satisfied_by_an_index_of_the_old_cluster(
    new_index: int, status_is_allowed: bool
) -> None:
    node = ReplacedNode(1000, new_index)
    node.status_is_allowed, node.ends_old_stream = status_is_allowed, False
    mirror = node.world.result_of(node.world.client.mirror().start())
    node.world.result_of(mirror.wait_for(OLD_INDEX))
    assert mirror == OLD
    node.requests = 0
    waiting = mirror.wait_for(new_index).addCallback(lambda _: dict(mirror))
    assert node.world.result_of(waiting) == NEW


@pytest.mark.medium
@pytest.mark.parametrize("new_index", NEW_INDEXES)
def test_own_write_to_a_new_cluster_is_not_taken_for_an_old_one(new_index: int) -> None:
    node = ReplacedNode(1000, new_index)
    node.ends_old_stream, world = False, node.world
    mirror = world.result_of(world.client.mirror().start())
    for expected in OLD, NEW:
        writing = world.client.set("a", expected["a"]).addCallback(mirror.wait_for)
        assert world.result_of(writing.addCallback(lambda _: dict(mirror))) == expected
        node.requests = 0


@pytest.mark.parametrize(
    ("refusal", "next_path"),
    [
        (FakeResponse(500, b"Internal Server Error"), "/status"),
        (FakeResponse(503, {"error": "there is no leader"}), "/status"),
        (FakeResponse(409, {"error": "another", "code": "wrong_cluster"}), "/status"),
        (FakeResponse(403, b"Forbidden"), "/watch"),
    ],
)
def test_wait_asks_for_the_status_again_unless_it_is_forbidden(
    refusal: FakeResponse, next_path: str
) -> None:
    node = ReplacedNode(1000, 1)
    node.ends_old_stream, world = False, node.world
    mirror = world.result_of(world.client.mirror().start())
    world.pass_time(1)
    world[A].asked.clear()
    world[A].script.append(refusal)
    world.result_of(mirror.wait_for(OLD_INDEX))
    assert [urlsplit(it.target).path for it in world.asked] == ["/status", next_path]


@pytest.mark.parametrize("evidence", ["started later", "saw the change", "has asked"])
def test_wait_for_the_last_write_needs_no_node(evidence: str) -> None:
    world = RealWorld()
    mirror = world.client.mirror("p/")
    if evidence != "started later":
        world.result_of(mirror.start())
    key = "elsewhere" if evidence == "has asked" else "p/key"
    index = world.result_of(world.client.set(key, "1"))
    world.result_of(mirror.start())
    if evidence == "has asked":
        world.result_of(mirror.wait_for(index))
    else:
        world.until(lambda: key in mirror)
    world.close_gate()
    for reached in index, 0:
        world.result_of(mirror.wait_for(reached), seconds=0)


def test_listing_works_behind_a_proxy_that_forbids_the_status() -> None:
    node = ReplacedNode(0, 1)
    node.status_is_allowed = False
    world = node.world
    assert world.result_of(world.client.mirror().__aenter__()) == NEW
    assert world.result_of(read_prefix(world.client, "")) == NEW


def test_mirror_backs_off_while_streams_and_pages_disagree() -> None:
    node = ReplacedNode(0, 1)
    world = node.world
    world[A].otherwise = lambda request: (
        FakeResponse(200, {"cluster": "other"})
        if request.target == "/status"
        else node.respond(request)
    )
    world.client.mirror().start().addErrback(lambda _: None)
    world.pass_time(5)
    # With a backoff that doubles from 0.05 s to 1 s, about a dozen attempts fit.
    assert 1 < sum(request.target == "/status" for request in world.asked) < 20
