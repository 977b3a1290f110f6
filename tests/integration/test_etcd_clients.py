"""Clients written for etcd's JSON API work with hraftd unchanged."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from tests.tools.processes import until

if TYPE_CHECKING:
    from tests.tools.nodes import NodeProcess

# Not importorskip, as trial imports this module too.
try:
    import etcd3
    import etcd3gw
    import etcd3gw.watch
    from tooz import coordination
except ImportError:
    etcd3 = None

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(etcd3 is None, reason='pip install ".[slow]"'),
]


def test_etcd3_py_can_use_keys_transactions_leases_and_watches(
    trio: list[NodeProcess],
) -> None:
    def connect() -> etcd3.Client | None:
        # It waits only 0.3 s for the server's version, and then fails in this way.
        with suppress(AttributeError):
            return etcd3.Client("127.0.0.1", trio[1].http_port, timeout=20)
        return None

    client = until(connect, "the client has the server's version")
    events = []
    watcher = client.Watcher(key="t/", prefix=True)
    watcher.onEvent(lambda event: events.append((event.type.name, event.key)))
    watcher.runDaemon()
    until(lambda: client.put("t/a", "0") and events, "it watches")
    client.put("t/a", "2")

    txn = client.Txn()
    txn.compare(txn.key("t/a").value == "2")
    txn.compare(txn.key("t/b").create == 0)
    txn.success(txn.put("t/b", "made"))
    txn.failure(txn.delete("t/a"))
    assert txn.commit().succeeded

    with client.Lease(ttl=60) as lease:
        client.put("t/leased", "x", lease=lease.ID)
        assert [kv.value for kv in client.range("t/", prefix=True).kvs] == [
            *(b"2", b"made", b"x")
        ]
    until(lambda: not client.range("t/leased").count, "the lease ends")
    until(lambda: ("DELETE", b"t/leased") in events, "it sees that")
    assert events.count(("PUT", b"t/b")) == 1
    watcher.stop()


def test_etcd3gw_methods_used_by_openstack_work(trio: list[NodeProcess]) -> None:
    client = etcd3gw.client("127.0.0.1", trio[2].http_port, api_path="/v3/", timeout=20)
    assert client.status()["version"]
    client.put("g/a", "1")
    assert client.get("g/a") == [b"1"]
    assert not client.create("g/a", "2")
    assert client.replace("g/a", "1", "3")
    assert not client.replace("g/a", "1", "4")
    lease = client.lease(ttl=60)
    client.put("g/leased", "x", lease=lease)
    assert lease.refresh() == 60
    assert lease.keys() == [b"g/leased"]
    lease.revoke()
    assert client.get("g/leased") == []
    assert client.delete("g/a")
    assert not client.delete("g/a")


def test_etcd3gw_watch_receives_a_burst_of_events(trio: list[NodeProcess]) -> None:
    """Its thread parses each HTTP chunk as one message, and dies if there are two."""
    client = etcd3gw.client("127.0.0.1", trio[2].http_port, api_path="/v3/", timeout=20)
    values = [b"%d" % number for number in range(20)]
    for value in values:
        client.put("burst", value)
    [(_, metadata)] = client.get("burst", metadata=True)
    # The node has all these changes at once when the watch begins.
    first = int(metadata["create_revision"])
    events = []
    watcher = etcd3gw.watch.Watcher(
        client, "burst", events.append, start_revision=first
    )
    try:
        client.put("burst", "later")
        until(lambda: len(events) > len(values), "the watch receives every event")
    finally:
        watcher.stop()
    assert [event["kv"]["value"] for event in events] == [*values, b"later"]


def test_tooz_lock_is_exclusive_across_nodes(trio: list[NodeProcess]) -> None:
    is_taken = threading.Lock()

    def work(number: int) -> int:
        port = trio[number % 3].http_port
        url = f"etcd3+http://127.0.0.1:{port}?timeout=30&api_version=v3"
        member = coordination.get_coordinator(url, b"%d" % number)
        member.start()
        for _ in range(3):
            with member.get_lock(b"shared"):
                assert is_taken.acquire(blocking=False)
                is_taken.release()
        member.stop()
        return number

    with ThreadPoolExecutor(4) as pool:
        assert [*pool.map(work, range(4))] == [0, 1, 2, 3]
