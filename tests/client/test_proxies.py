"""The client behind proxies that change, redirect or reject its requests."""

import gzip
import io
from typing import Any

import pytest

from hraftd.client import (
    Absent,
    NotAllowed,
    OutcomeUnknown,
    Refused,
    Set,
    Unavailable,
    VersionedValue,
)
from tests.cli import Shell
from tests.client import (
    HEAD,
    LOST,
    RENEWED,
    A,
    B,
    C,
    FakeNode,
    FakeResponse,
    World,
    busy,
    chunk,
    done,
    found,
    led_by,
)
from tests.client.scripts import follower_of

pytestmark = pytest.mark.usefixtures("both_transports")


def page(status: int, **headers: str) -> FakeResponse:
    """Return an error page like nginx's."""
    html = b"<html><head><title>No</title></head>\r\n<h1>Go \x1b[away</h1></html>"
    return FakeResponse(status, html, headers)


@pytest.mark.parametrize("tag", ['W/"7"', '"7-gzip"', 'W/"7-br"'])
def test_get_accepts_an_etag_that_a_compressing_proxy_has_changed(tag: str) -> None:
    world = World(A)
    headers = {"ETag": tag, "Content-Encoding": "gzip"}
    world[A].otherwise = FakeResponse(200, gzip.compress(b'{"k": "v"}'), headers)
    assert world.result_of(world.client.get("k"), 0.1) == VersionedValue("v", 7)


@pytest.mark.parametrize("headers", [{}, {"ETag": 'W/"12-abc"'}])
@pytest.mark.parametrize("listed", ["k", "k2"], ids=["still there", "just deleted"])
def test_get_without_an_etag_takes_the_index_from_a_listing(
    headers: dict[str, str], listed: str
) -> None:
    world = World(A)
    item = {"key": listed, "value": "new", "index": 8, "ttl": 2.5}
    world[A].script.append(FakeResponse(200, {"k": "old"}, headers))
    world[A].otherwise = FakeResponse(200, {"index": 9, "keys": [item], "more": True})
    value = world.result_of(world.client.get("k", level="linearizable"), 0.01)
    if listed == "k":
        assert (value, value.ttl) == (VersionedValue("new", 8), 2.5)
    else:
        assert value is None
    assert world.asked[1].target == "/key?prefix=k&limit=1&level=linearizable"


@pytest.mark.medium
@pytest.mark.parametrize("status", [301, 307, 308, 400, 401, 403, 404, 405, 413])
@pytest.mark.parametrize("method", ["set", "get", "remove"])
def test_proxys_rejection_is_reported_at_once(status: int, method: str) -> None:
    world = World(A, B)
    world[A].otherwise = world[B].otherwise = page(status)
    arguments = ("k", "v") if method == "set" else ("k",)
    with pytest.raises(Refused) as raised:
        world.result_of(getattr(world.client, method)(*arguments), 0.01)
    assert (raised.value.status, raised.value.code) == (status, None)
    assert isinstance(raised.value, NotAllowed) == (status == 403)
    assert f"{A}: unexpected response with status {status}" in str(raised.value)
    assert str(raised.value).endswith(r"it sent 'Go \x1b[away'")


def test_redirect_is_reported_with_its_location() -> None:
    world = World(A)
    world[A].otherwise = page(301, Location="https://example.com/key/k")
    with pytest.raises(Refused, match=r"redirects to 'https://example.com/key/k'"):
        world.result_of(world.client.set("k", "v"), 0.01)


def test_rejection_is_reported_at_once_while_the_proxy_hides_the_leader() -> None:
    world = World(A)
    world.network.sites[C] = world[C]
    world[A].otherwise = follower_of(C)
    for _ in range(2):
        world.result_of(world.client.set("k", "v"))
    world[A].otherwise = page(413)
    with pytest.raises(Refused, match="413"):
        world.result_of(world.client.set("k", "v"), 0.01)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("scripts", "outcome"),
    [
        # Another address leads to the cluster.
        ({A: [page(403)], B: [busy(0), done(1)]}, 1),
        # The leader's advertised address belongs to another server.
        ({A: [led_by(C), done(1)], C: [page(404)]}, 1),
        ({A: [page(408), page(429), done(1)]}, 1),
        ({A: [page(429)]}, Unavailable),
        ({A: [page(502)]}, OutcomeUnknown),
        ({A: [LOST, page(403)]}, OutcomeUnknown),
    ],
)
def test_rejection_that_is_not_the_last_word(
    scripts: dict[str, list[Any]], outcome: Any
) -> None:
    world = World(*(address for address in scripts if address != C))
    for address, (*script, last) in scripts.items():
        world.network.sites[address] = world[address]
        world[address].script.extend(script)
        world[address].otherwise = last
    if isinstance(outcome, type):
        with pytest.raises(outcome):
            world.result_of(world.client.set("k", "v"))
    else:
        assert world.result_of(world.client.set("k", "v")) == outcome


def test_404_is_retried_once_the_address_has_worked() -> None:
    world = World(A)
    world[A].script.extend([done(1), page(404), page(404), done(2)])
    for index in (1, 2):
        assert world.result_of(world.client.set("k", "v")) == index


def test_renewal_outlasts_a_proxys_rejections() -> None:
    world = World(A)
    world[A].script.extend([*[page(403)] * 5, RENEWED])
    assert world.result_of(world.client._renew(Absent("k"), Set("k", "v"))).succeeded


@pytest.mark.medium
def test_only_a_new_watch_fails_when_the_proxies_reject_it() -> None:
    world = World(A, B)
    world[A].script.append(HEAD + chunk(b""))
    world[A].otherwise = world[B].otherwise = page(403)
    running = world.client.watch(after=0).__anext__()
    world.pass_time(20)
    assert not running.called
    running.addErrback(lambda _: None).cancel()
    with pytest.raises(NotAllowed, match="status 403"):
        world.result_of(world.client.watch().__aenter__(), 0.01)


def test_backup_and_restore_report_a_proxys_answer() -> None:
    world = World(A)
    status = FakeResponse(200, {"me": {"id": "x"}})
    world[A].script.extend([page(403), status, page(413), status, page(502)])
    with pytest.raises(NotAllowed):
        world.result_of(world.client.backup(print, endpoint=A))
    with pytest.raises(Refused, match="413"):
        world.result_of(world.client.restore(io.BytesIO(b"x").read))
    with pytest.raises(OutcomeUnknown, match="502"):
        world.result_of(world.client.restore(io.BytesIO(b"x").read))


def test_path_prefix_and_default_port_apply_to_every_request() -> None:
    world = World(A)
    world.network.sites["proxy:80"] = world[A]
    world[A].script.extend([found("k", "v", 1), FakeResponse(200, {"a": 1}), HEAD])
    client = world.new_client(("http://proxy/a/hraftd/",))
    world.result_of(client.get("k", level="weak"))
    world.result_of(client.status("http://proxy/other"))
    world.result_of(client.watch(after=0).__aenter__())
    assert [asked.target for asked in world.asked] == [
        "/a/hraftd/key/k?level=weak",
        "/other/status",
        "/a/hraftd/watch?after=0",
    ]


def test_command_line_takes_a_url_and_quotes_the_proxy() -> None:
    shell = Shell()
    proxy = shell.network.sites["proxy:80"] = FakeNode("proxy:80", otherwise=page(401))
    ran = shell.run("set k v --endpoint http://proxy/hraftd")
    assert [asked.target for asked in proxy.asked] == ["/hraftd/key/k"]
    assert ran.status == 1
    assert "status 401" in ran.err
