"""Only a node's errors say something about the data, even if a proxy's look alike."""

import io
import json
from typing import Any

import pytest

from hraftd.client import (
    Compacted,
    OutcomeUnknown,
    PreconditionFailed,
    Refused,
    Unavailable,
)
from hraftd.client.messages.node_errors import CODES
from hraftd.server.requests.error_codes import ErrorCode
from tests.client import HEAD, A, B, C, FakeResponse, World, chunk, done, led_by

pytestmark = pytest.mark.usefixtures("both_transports")

ABSENT = {"value": None, "index": None}


def via_nginx(status: int, content: Any, **headers: str) -> FakeResponse:
    """Return a response whose ``Server`` header does not reveal who generated it."""
    body = json.dumps(content).encode() + b"\n"
    return FakeResponse(status, body, {"Server": "nginx", **headers})


def answering(response: FakeResponse) -> World:
    world = World(A)
    world[A].otherwise = response
    return world


gateway_errors = pytest.mark.parametrize(
    "content",
    [
        {"error": "not found"},
        {"message": "no Route matched"},
        {"error": "service unavailable; try again", "code": "unavailable"},
        {"error": "no", "code": ["no_leader"]},
    ],
)


def test_client_knows_every_code() -> None:
    assert {code.value for code in ErrorCode} == CODES


@pytest.mark.medium
@gateway_errors
@pytest.mark.parametrize("status", [404, 409, 410, 412])
def test_gateways_4xx_says_nothing_about_the_data(status: int, content: Any) -> None:
    world = answering(via_nginx(status, content))
    client = world.client
    for call in (
        lambda: client.get("k"),
        lambda: client.expire("k", 5),
        lambda: client.set("k", "v", if_absent=True),
        lambda: client.watch(after=1).__aenter__(),
    ):
        with pytest.raises(Refused, match="does not appear to be hraftd") as raised:
            world.result_of(call())
        assert (raised.value.status, raised.value.code) == (status, None)


@pytest.mark.medium
@gateway_errors
@pytest.mark.parametrize("status", [502, 503, 504])
def test_gateways_5xx_leaves_the_outcome_unknown(status: int, content: Any) -> None:
    headers = {"Retry-After": "1", "Cache-Control": "no-cache"}
    world = answering(via_nginx(status, content, **headers))
    with pytest.raises(OutcomeUnknown):
        world.result_of(world.client.set("k", "v", timeout=1))
    world[A].asked.clear()
    with pytest.raises(OutcomeUnknown):
        world.result_of(world.client.remove("x"))
    assert len(world.asked) == 1
    world[A].script.append(FakeResponse(200, {"me": {"id": "x"}}))
    with pytest.raises(OutcomeUnknown):
        world.result_of(world.client.restore(io.BytesIO(b"x").read))


@pytest.mark.parametrize("status", [403, 429])
def test_gateways_rejection_is_not_the_last_word(status: int) -> None:
    world = World(A, B)
    world[A].otherwise = via_nginx(status, {"error": "no"})
    world[B].otherwise = done(1)
    assert world.result_of(world.client.set("k", "v")) == 1


def test_running_watch_outlasts_a_gateways_errors() -> None:
    world = answering(HEAD + chunk(b""))
    errors = [via_nginx(status, {"error": "no"}) for status in (403, 404, 410)]
    world[A].script.extend([HEAD + chunk(b""), *errors])
    running = world.client.watch(after=0).__anext__()
    world.until(lambda: running.called or len(world.asked) > 1 + len(errors))
    assert not running.called
    running.addErrback(lambda _: None).cancel()


def test_login_page_is_not_taken_for_a_backup() -> None:
    world = answering(FakeResponse(200, b"Log in", {"Content-Type": "text/html"}))
    written: list[bytes] = []
    with pytest.raises(Unavailable, match="does not appear to be hraftd"):
        world.result_of(world.client.backup(written.append, endpoint=A))
    assert not written


def test_missing_key_is_recognized_behind_a_proxy() -> None:
    content = {"error": "new", "code": "key_not_found"}
    world = answering(via_nginx(404, content))
    assert world.result_of(world.client.get("k")) is None
    assert world.result_of(world.client.expire("k", 5)) is False


def test_unknown_path_is_not_taken_for_a_missing_key() -> None:
    world = answering(FakeResponse(404, {"error": "no", "code": "path_not_found"}))
    with pytest.raises(Refused):
        world.result_of(world.client.get("k"))


@pytest.mark.parametrize(
    ("status", "content", "kind"),
    [
        (
            412,
            {"error": "no", "code": "precondition_failed", **ABSENT},
            PreconditionFailed,
        ),
        (503, {"error": "new", "code": "overloaded"}, Unavailable),
        (409, {"error": "no", "code": "membership_conflict"}, Refused),
    ],
)
def test_nodes_error_is_recognized_behind_a_proxy(
    status: int, content: Any, kind: type[Exception]
) -> None:
    world = answering(via_nginx(status, content, **{"Cache-Control": "no-cache"}))
    with pytest.raises(kind, match=content["error"]) as raised:
        world.result_of(world.client.set("k", "v", timeout=1))
    assert "does not appear" not in str(raised.value)


def test_redirect_and_compaction_are_recognized_behind_a_proxy() -> None:
    world = answering(
        via_nginx(410, {"error": "gone", "code": "compacted", "first": 7})
    )
    world[A].script.append(via_nginx(421, led_by(C).content | {"code": "not_leader"}))
    world.network.sites[C] = world[C]
    world[C].script.append(done(1))
    assert world.result_of(world.client.set("k", "v")) == 1
    with pytest.raises(Compacted):
        world.result_of(world.client.watch(after=1).__aenter__())


def test_exception_gives_the_reason_for_a_lost_leadership() -> None:
    content = {"error": "lost", "code": "leadership_lost", "reason": "n0 was replaced"}
    world = answering(FakeResponse(504, content))
    with pytest.raises(OutcomeUnknown, match=r"lost \(n0 was replaced\)"):
        world.result_of(world.client.set("k", "v", timeout=1))
