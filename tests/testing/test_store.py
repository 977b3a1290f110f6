"""``TemporaryStore``, and what a test can leave behind for ``clear``."""

import asyncio
import json
import os
from base64 import b64encode
from http.client import HTTPConnection
from threading import Event
from typing import TYPE_CHECKING, Any

import pytest

from hraftd import Client
from hraftd.client import Unavailable, aio
from hraftd.common.isolation import OutsideTestStore
from hraftd.testing import clearing
from hraftd.testing.store import TemporaryStore
from tests.client.concurrency import forks, in_child
from tests.client.real_world import RealWorld
from tests.testing.subprocesses import is_listening
from tests.tools.processes import DEADLINE, until

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.medium


@pytest.fixture(scope="module")
def store() -> Iterator[TemporaryStore]:
    with TemporaryStore() as store:
        yield store


@pytest.fixture
def client(store: TemporaryStore) -> Iterator[Client]:
    store.clear()
    with Client(store.endpoint) as client:
        yield client


def test_block_replaces_the_variables_and_leaves_other_stores_alone(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HRAFTD_SECURE", "missing")
    before, real = dict(os.environ), RealWorld()
    with client.present("here", "1", ttl=1), client.mirror() as mirror:
        with TemporaryStore() as inner, Client.from_env() as own:
            host = inner._controller._host._process
            # The other store's mirror never reaches this store's index.
            while own.set("a", "1") < client.list().index + 100:
                pass
            inner.clear()
            assert own.list().items == ()
            with pytest.raises(OutsideTestStore):
                real.get("a")
        assert real.get("a") is None
        index = client.list().index
        # Each renewal is an entry in the log, and four of them outlast the TTL.
        until(lambda: client.list().index >= index + 4, "the key is renewed")
        assert mirror == {"here": "1"}
    assert dict(os.environ) == before
    assert host.returncode is not None
    # A host that is slow to exit is killed, and Wine may then never close its port.
    assert os.name == "nt" or not is_listening(inner.endpoint)
    with pytest.raises(Unavailable):
        inner.clear()


@forks
def test_forked_child_cannot_clear_the_store(
    store: TemporaryStore, client: Client
) -> None:
    client.set("a", "1")
    assert in_child(store.clear).startswith("RuntimeError(")
    assert client.value("a") == "1"


def test_clear_deletes_keys_of_any_name(store: TemporaryStore, client: Client) -> None:
    initials = [*map(chr, range(1, 128)), "é", "\U0010ffff"]
    client.set_all({f"{initial}{tail}": "" for initial in initials for tail in "a/"})
    client.set_all({f"many/{number}": "" for number in range(1001)})
    store.clear()
    assert client.list().items == ()


def test_clear_drops_the_lasting_history(store: TemporaryStore, client: Client) -> None:
    client.keep_history("app", literal=True)
    store.clear()
    assert client.kept_prefixes() == ()


def test_clear_deletes_the_keys_and_leases_of_etcd(store: TemporaryStore) -> None:
    def post(path: str, **body: object) -> Any:
        connection = HTTPConnection(store.endpoint, timeout=DEADLINE)
        connection.request("POST", f"/v3/{path}", json.dumps(body))
        with connection.getresponse() as response:
            content = json.load(response)
        connection.close()
        assert response.status == 200, content
        return content

    key = b64encode(b"\xff").decode()
    for _ in range(2):
        assert "kvs" not in post("kv/range", key=key)
        post("lease/grant", ID=7, TTL=60)
        revision = post("kv/put", key=key, lease=7)["header"]["revision"]
        assert post("kv/range", key=key)["kvs"][0]["version"] == "1"
        post("kv/compaction", revision=revision)
        store.clear()


def test_presence_key_does_not_come_back(store: TemporaryStore, client: Client) -> None:
    with client.present("left", "1", ttl=1):
        store.clear()
        # Three renewals are due before this key expires.
        client.set("timer", "", ttl=1)
        until(lambda: client.get("timer") is None, "the timer has expired")
        assert client.get("left") is None


def test_mirrors_are_empty_and_notified_when_clear_returns(
    store: TemporaryStore, client: Client
) -> None:
    applied = []

    def apply(mirror: Any) -> None:
        values = dict(mirror)
        # A callback that takes much longer than clearing the store.
        for _ in range(200):
            client.get("other")
        applied.append(values)

    other = aio.Client(store.endpoint)
    without_loop = asyncio.run(other.mirror("a").start())
    mirror = client.mirror("a", on_change=apply).start()
    closed = client.mirror("a").start()
    closed.close()
    for other_key in "a2", "unwatched":
        mirror.wait_for(client.set_all({"a": "1", other_key: "1"}))
        store.clear()
        assert mirror == without_loop == applied[-1] == {}
    asyncio.run(other.close())


def test_clear_reports_a_mirror_that_is_stuck(
    store: TemporaryStore, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clearing, "_MIRROR_TIMEOUT", 0.05)
    released = Event()
    with client.mirror(on_change=lambda _: released.wait(DEADLINE)):
        client.set("a", "1")
        with pytest.raises(Unavailable, match="on_change may be blocked"):
            store.clear()
        released.set()
