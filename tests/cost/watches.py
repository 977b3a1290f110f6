"""Many watches that resume together, beside a long history or many keys."""

import json

from tests.cost.etcd_node import EtcdNode
from tests.tools.etcd_json import encoded, prefix
from tests.web.streams import Stream


def open_watch(node, **fields):
    """Send a request for one of etcd's watches, without letting the node run."""
    body = json.dumps({"create_request": encoded(fields)}).encode()
    length = f"Content-Length: {len(body)}"
    stream = Stream(node.site, "/v3/watch", length, method="POST")
    stream.channel.dataReceived(body)
    return stream


def has_received(stream, text):
    return text in stream.transport.value()


def with_history(size):
    """Return a node, and a revision since which each of its services has changed."""
    node = EtcdNode()
    start = node.put(["last seen"])
    for service in range(size):
        node.put([f"service{service}/a", *(f"busy/{it}" for it in range(99))])
    return node, start


def resume_etcd_watches(size, meter):
    node, start = with_history(size)
    with meter:
        streams = [
            open_watch(node, **prefix(f"service{service}/"), start_revision=start + 1)
            for service in range(size)
        ]
        node.clock.advance(0)
    assert all(has_received(stream, b'"events"') for stream in streams)


def resume_native_watches(size, meter):
    node, start = with_history(size)
    with meter:
        streams = [
            Stream(node.site, f"/watch?prefix=etcd/key/service{service}/&after={start}")
            for service in range(size)
        ]
        node.clock.advance(0)
    assert all(has_received(stream, b"event: set") for stream in streams)


def resume_from_before_the_history(size, meter):
    """Resume each watch at another revision; half of them have missed a change."""
    node = EtcdNode()
    node.put(f"app/{number}" for number in range(100 * size))
    starts = [node.put(["other"]) for _ in range(size // 2)]
    node.put(["app/new"])
    starts += [node.put(["other"]) for _ in range(size // 2)]
    restoration = node.store.restore()
    for chunk in [*node.store.snapshot()]:
        restoration.add(chunk)
    restoration.finish()
    with meter:
        streams = [
            open_watch(node, **prefix("app/"), start_revision=start) for start in starts
        ]
        node.clock.advance(0)
    events = [has_received(stream, b'"events"') for stream in streams]
    assert events == [number < size // 2 for number in range(size)]
    assert not any(has_received(stream, b"canceled") for stream in streams)


def notify_beside_resuming_watches(size, meter):
    """Count the work until a current watch has its event."""
    node, start = with_history(size)
    current = open_watch(node, key="current")
    node.clock.advance(0)
    for service in range(size):
        open_watch(node, **prefix(f"service{service}/"), start_revision=start + 1)
    node.store.history.record(start + 10 * size, ["etcd/key/current"], [None])
    work_at_writes = []
    current.transport.write = lambda data: work_at_writes.append(meter.total)
    current.transport.writeSequence = current.transport.write
    with meter:
        node.clock.advance(0)
    meter.total = work_at_writes[0]
