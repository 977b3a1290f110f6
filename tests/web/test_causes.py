"""Current nodes send the cause of an error, so that no branch depends on its text."""

import json

import pytest

from hraftd.client.responses import Reply
from hraftd.common.causes import Cause, read_cause
from hraftd.errors import SnapshotImpossible
from hraftd.node.web.responses import error_content
from hraftd.server.requests.refusals import refusal_of


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        (
            SnapshotImpossible("reworded", cause=Cause.SNAPSHOT_BUSY),
            Cause.SNAPSHOT_BUSY,
        ),
        (SnapshotImpossible("no room"), None),
        (SnapshotImpossible("this node is busy sending"), None),
    ],
)
def test_cause_reaches_the_client(error: Exception, cause: Cause | None) -> None:
    body = json.dumps(error_content(refusal_of(error))).encode()
    assert Reply.read(503, {}, body).cause is cause


@pytest.mark.parametrize("sent", ["of_a_later_release", ["overloaded"], 7])
def test_unknown_cause_is_ignored(sent: object) -> None:
    assert read_cause(sent) is None
