"""The laboratory's state and what a page first receives, without any process."""

import json
from itertools import count

import pytest
from twisted.internet.task import Clock
from twisted.web.server import Request
from twisted.web.test.requesthelper import DummyChannel

from hraftd.lab import laboratory as lab
from hraftd.lab.children import Nodes
from hraftd.lab.laboratory import LabError, Laboratory
from hraftd.lab.routes import Routes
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
