"""One node with outdated users does not lock a program out."""

import pytest

from hraftd.client import NotAllowed, NotAuthenticated, Refused, Unavailable
from tests.client import HEAD, LOST, A, B, C, FakeResponse, World, chunk, done, found
from tests.client.scripts import FORBIDDEN, FORWARDED, follower_of
from tests.tools.backups import backup_of

UNKNOWN = FakeResponse(401, {"error": "wrong", "code": "not_authenticated"})
THROTTLED = FakeResponse(429, {"error": "too many", "code": "login_throttled"})


@pytest.mark.parametrize("denial", [UNKNOWN, FORBIDDEN, THROTTLED])
def test_any_node_overrules_a_denial(denial):
    world = World(A, B, C)
    world[A].otherwise = world[B].otherwise = denial
    world[C].otherwise = done(1)
    for _ in range(3):
        assert world.result_of(world.client.set("k", "v")) == 1
    assert len(world[A].asked) == len(world[B].asked) == 1


@pytest.mark.parametrize("given", [(A, B), (B, A), (B,)])
def test_follower_forwards_a_write_that_the_leader_denies(given):
    world = World(A, B)
    world[A].otherwise, world[B].otherwise = UNKNOWN, follower_of(A)
    assert world.result_of(world.new_client(given).set("k", "v"), 0.1) == FORWARDED


@pytest.mark.parametrize(
    ("answers", "error"),
    [
        ((UNKNOWN, UNKNOWN, UNKNOWN), NotAuthenticated),
        ((UNKNOWN, LOST, UNKNOWN), NotAuthenticated),
        ((UNKNOWN, FORBIDDEN, THROTTLED), NotAllowed),
        ((UNKNOWN, THROTTLED, LOST), Refused),
        ((UNKNOWN, LOST, LOST), Unavailable),
    ],
)
def test_denial_is_raised_at_once_but_only_if_most_addresses_agree(answers, error):
    world = World(A, B, C, timeout=3)
    for address, answer in zip((A, B, C), answers, strict=True):
        world[address].otherwise = answer
    with pytest.raises(error) as raised:
        world.result_of(world.client.get("k"), 3 if error is Unavailable else 0.1)
    assert raised.type is error
    assert len(world[A].asked) == 1


def test_leader_that_has_denied_access_is_no_longer_asked_first():
    world = World(A, B)
    world[A].script.append(done(1))
    world[A].otherwise, world[B].otherwise = UNKNOWN, found("k", "v", 1)
    world.result_of(world.client.set("k", "v"))
    for _ in range(3):
        assert world.result_of(world.client.value("k")) == "v"
    assert [it.method for it in world[A].asked] == ["PUT", "GET"]


def test_impatient_client_reports_a_denial_if_no_other_node_is_running():
    world = World(A, B, wait_for_nodes=False)
    world[A].otherwise = UNKNOWN
    del world.network.sites[B]
    with pytest.raises(Unavailable, match=f"{A}: wrong"):
        world.result_of(world.client.get("k"), 1)


def test_denial_is_final_for_a_call_that_names_its_node():
    world = World(A, B, C)
    world[B].otherwise = FORBIDDEN
    with pytest.raises(NotAllowed):
        world.result_of(world.client.status(B))


@pytest.mark.parametrize("is_allowed", [True, False])
def test_backup_tries_another_node_after_a_denial(is_allowed):
    world = World(A, B)
    data = backup_of(b"data")
    backup = HEAD + chunk(data) + chunk(b"") if is_allowed else FORBIDDEN
    for address, answer in (A, FORBIDDEN), (B, backup):
        world[address].otherwise = lambda asked, answer=answer: (
            answer if "/backup" in asked.target else FakeResponse(200, {"role": "x"})
        )
    if is_allowed:
        assert world.result_of(world.client.backup(len)) == len(data)
    else:
        with pytest.raises(NotAllowed):
            world.result_of(world.client.backup(len))
