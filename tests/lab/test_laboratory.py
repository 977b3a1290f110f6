"""The laboratory's state and what a page first receives, without any process."""

import json
from io import StringIO
from itertools import count
from math import inf
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock
from twisted.web.server import Request
from twisted.web.test.requesthelper import DummyChannel

from hraftd.cli.output import Screen
from hraftd.client.transport.connections import Connections
from hraftd.lab import laboratory as lab
from hraftd.lab.children import Nodes
from hraftd.lab.cluster import DevCluster
from hraftd.lab.laboratory import LabError, Laboratory
from hraftd.lab.outside_nodes import OutsideNodes
from hraftd.lab.plan import DevOptions, NodePlan
from hraftd.lab.routes import Routes
from tests.client import A, FakeResponse, World
from tests.lab.lessons import decode

MAX_PROGRESS_BYTES = 2_000


@pytest.fixture
def laboratory(tmp_path, monkeypatch):
    """Return a laboratory whose events are ready as soon as it is polled."""
    monkeypatch.setattr(lab, "now", count(step=10_000).__next__)
    return Laboratory(Nodes((), tmp_path, None, keeps_data=False), slowdown=1)


def progress_of_size(size):
    progress = {"revision": 1, "step": 0, "guess": ""}
    return progress | {"guess": "x" * (size - len(json.dumps(progress)))}


def test_only_the_first_report_of_each_revision_of_the_tour_counts(laboratory):
    first = progress_of_size(MAX_PROGRESS_BYTES)
    last = {"revision": 3, "step": 0}
    for progress in first, first | {"step": 7}, last, {"revision": 2, "step": 1}:
        laboratory.change_tour(progress)
    assert [event["progress"] for event in laboratory.poll()] == [first, last]


@pytest.mark.parametrize(
    "progress",
    [
        {"revision": 1},
        {"revision": "1", "step": 0},
        {"revision": 1, "step": -1},
        progress_of_size(MAX_PROGRESS_BYTES + 1),
    ],
)
def test_invalid_progress_of_the_tour_is_refused(laboratory, progress):
    with pytest.raises(LabError, match="invalid progress"):
        laboratory.change_tour(progress)
    assert laboratory.poll() == []


def add_node(laboratory, **attributes):
    child = SimpleNamespace(is_paused=False, state=None, **attributes)
    laboratory.nodes.plans = (NodePlan("a", 11000, 12000),)
    laboratory.nodes.children["a"] = child
    return child


def test_page_is_told_why_a_node_is_silent_unless_it_has_paused_the_node(laboratory):
    child = add_node(laboratory, is_running=True)
    reporting, silent = {"state": {"at": inf}}, {"state": {"at": -inf}}
    for change, state, text in (
        (reporting, "up", None),
        (silent, "paused", "a has stopped reporting"),
        (reporting, "up", "a reports again"),
        ({"is_paused": True}, "paused", None),
        ({"is_paused": False}, "up", None),
        (silent, "paused", "a has stopped reporting"),
        ({"is_running": False}, "down", None),
    ):
        vars(child).update(change)
        [event] = laboratory.poll()
        assert (event["state"], event.get("text")) == (state, text)


STATUS = {"cluster": "c", "members": [], "role": "follower", "term": 3}


@pytest.mark.parametrize(
    ("document", "leaders"),
    [
        ({**STATUS, "me": {"id": "a"}, "leader": {"id": "b"}}, ["b"]),
        ({**STATUS, "me": {"id": "a"}, "leader": None}, [None]),
        ({**STATUS, "me": {"id": "other"}, "leader": None}, []),
        ({"me": {"id": "a"}}, []),
    ],
)
def test_node_in_another_terminal_is_shown_but_no_other_program_is(
    laboratory, document, leaders
):
    add_node(laboratory, is_running=False)
    world = World(A)
    world[A].otherwise = FakeResponse(200, document)
    OutsideNodes(laboratory.nodes, Connections(world.network.reactor)).poll()
    world.pass_time()
    members = laboratory.status()["members"]
    assert [it["leader"] for it in members if it.get("outside")] == leaders


def test_suggested_settings_let_a_program_follow_the_next_run(laboratory):
    add_node(laboratory, pid=1)
    nodes, output = laboratory.nodes, StringIO()
    cluster = DevCluster(nodes, Screen(output, output), [], DevOptions())
    cluster._print_instructions(nodes.plans[0])
    assert "HRAFTD_FOLLOW_REPLACEMENT=on\n" in output.getvalue()


def test_offset_turns_the_laboratorys_time_into_the_time_of_day(monkeypatch):
    clock = SimpleNamespace(time=lambda: 500, monotonic=lambda: 20)
    monkeypatch.setattr(lab, "time", clock)
    assert lab.now() + lab.clock_offset() == 500_000


def open_page(routes):
    """Return a function that lists the kinds of the events that a page has received."""
    request = Request(DummyChannel())
    routes.events(request)
    written = request.transport.written

    def kinds():
        _, _, body = written.getvalue().partition(b"\r\n\r\n")
        return [event["kind"] for event in decode(body)]

    return kinds


def test_every_page_gets_a_status_as_soon_as_the_cluster_is_ready(laboratory):
    routes = Routes(laboratory, Clock(), None)
    early = open_page(routes)
    assert early() == []
    routes.mark_ready()
    late = open_page(routes)
    assert early() == late() == ["status", "thinned", "ready"]


def test_open_page_gets_the_nodes_reports_and_further_statuses(laboratory):
    clock = Clock()
    routes = Routes(laboratory, clock, None)
    routes.mark_ready()
    page = open_page(routes)
    laboratory.nodes.reports.append({"kind": "role", "at": 0, "node": "a"})
    clock.advance(10)
    routes.poll()
    assert page()[-3:] == ["ready", "role", "status"]
