"""Unsent output stays within its budget, and only stalled clients pay for that."""

import json
import tracemalloc
from random import Random

import pytest

from tests.web.raw_clients import LARGE, RawClient, Served

LIMIT = 2_000_000

#: The memory that a connection needs at both ends, whatever its response.
OVERHEAD = 100_000

#: The manual's time without progress after which a connection may be closed.
STALLED_SECONDS = 10

REQUESTS = [
    b"GET /key/large HTTP/1.1\r\nHost: x\r\n\r\n",
    b"GET /key/large?level=linearizable HTTP/1.1\r\nHost: x\r\n\r\n",
    b"GET /key?prefix=l HTTP/1.1\r\nHost: x\r\n\r\n",
    b"POST /txn HTTP/1.1\r\nHost: x\r\nContent-Length: 28\r\n\r\n"
    b'{"then": [{"get": "large"}]}',
]


@pytest.mark.slow
@pytest.mark.parametrize("fast_path", [True, False])
@pytest.mark.parametrize("tls", [False, True])
@pytest.mark.parametrize("stalled_share", [0, 0.8])
def test_crowd_is_served_within_the_limit(
    fast_path: bool, tls: bool, stalled_share: float
) -> None:
    """The judge is Python's allocator, and what the clients receive."""
    rng, served = Random(1), Served(fast_path=fast_path, tls=tls)
    served.site.prepare()
    served.site.output_budget.limit = LIMIT
    clients = [RawClient(served) for _ in range(30)]
    readers = {
        each: rng.randint(1, 2) for each in clients if rng.random() >= stalled_share
    }
    tracemalloc.start()
    try:
        for client in clients:
            client.send(rng.choice(REQUESTS) * readers.get(client, 2))
        served.network.advance(1)
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held < LIMIT + OVERHEAD * len(clients)

    small = RawClient(served)
    small.send(b"PUT /key/small HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nv")
    served.network.advance(0.1)
    small.read()
    assert [head.status_code for head, _ in small.responses()] == [200]

    for _ in range(len(clients) * STALLED_SECONDS):
        served.network.settle(1, 0)
        for client in readers:
            client.read()
    for client, count in readers.items():
        assert [LARGE.encode() in body for _, body in client.responses()] == [
            True
        ] * count
    assert any(client.is_reset for client in clients) == bool(stalled_share)
    for client in clients:
        client.socket.close()
    served.network.advance(1)
    assert served.site.output_budget.used == 0


def _crowd(served: Served, count: int, request: bytes = REQUESTS[0]) -> list[RawClient]:
    """Connect clients one after another. Each sends a request, and reads nothing."""
    served.site.output_budget.limit = LIMIT
    clients = []
    for _ in range(count):
        clients.append(RawClient(served))
        clients[-1].send(request)
        served.network.settle(0.025)
    return clients


def _read_for(served: Served, client: RawClient, seconds: int) -> list[int]:
    for _ in range(seconds * 20):
        served.network.settle(0.05, 0)
        client.read()
    return [head.status_code for head, _ in client.responses()]


def test_longest_stalled_connection_is_closed_first() -> None:
    served = Served(fast_path=True, tls=False)
    # Each client leaves 350 kB unsent. The budget is full at three quarters of LIMIT,
    # which takes five clients.
    clients = _crowd(served, 4)
    served.network.advance(STALLED_SECONDS + 1)
    assert not any(client.is_reset for client in clients)
    clients += _crowd(served, 1)
    served.network.advance(STALLED_SECONDS + 1)
    assert [client.is_reset for client in clients] == [True] + [False] * 4


@pytest.mark.medium
def test_reader_does_not_wait_for_a_whole_stalled_crowd() -> None:
    served = Served(fast_path=True, tls=False)
    *_, reader = _crowd(served, 40)
    assert _read_for(served, reader, STALLED_SECONDS + 2) == [200]


@pytest.mark.medium
def test_reader_whose_progress_comes_in_steps_outlasts_a_stalled_crowd() -> None:
    served = Served(fast_path=True, tls=False)
    reader, *stalled = _crowd(served, 20)
    for _ in range(3):
        served.network.advance(STALLED_SECONDS - 2)
        reader.read()
    assert any(client.is_reset for client in stalled)
    assert _read_for(served, reader, 2) == [200]


def test_result_that_exceeds_the_limit_resets_only_its_connection() -> None:
    served = Served(fast_path=True, tls=False)
    failing = b'DELETE /key/large HTTP/1.1\r\nHost: x\r\nIf-Match: "1"\r\n\r\n'
    # Each refusal includes the large value, and ten of them exceed LIMIT.
    first, *_, last = _crowd(served, 10, failing)
    assert last.is_reset
    assert _read_for(served, first, 2) == [412]


def _etcd(path: bytes, fields: dict[str, object]) -> bytes:
    body = json.dumps(fields).encode()
    head = b"POST /v3/%b HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n"
    return head % (path, len(body)) + body


#: For each kind of stream: its request, a write that it reports, and what it shows.
STREAMS = {
    "watch": (
        b"GET /watch HTTP/1.1\r\nHost: x\r\nHraftd-Heartbeat: true\r\n\r\n",
        b"PUT /key/new HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%b"
        % (len(LARGE), LARGE.encode()),
        LARGE.encode(),
    ),
    "etcd watch": (
        _etcd(b"watch", {"create_request": {"key": "YQ=="}}),
        _etcd(b"kv/put", {"key": "YQ==", "value": LARGE}),
        LARGE.encode(),
    ),
}


@pytest.mark.medium
@pytest.mark.parametrize("kind", STREAMS)
def test_watcher_gets_whole_changes_beside_stalled_ones(kind: str) -> None:
    request, write, value = STREAMS[kind]
    served, changes = Served(fast_path=True, tls=False), 3
    *stalled, reader = _crowd(served, 8, request)
    writer = RawClient(served)
    writer.send(write * changes)
    budget, peak = served.site.output_budget, 0
    for _ in range(STALLED_SECONDS * len(stalled) * 2):
        served.network.settle(0.25, 0)
        writer.send()
        reader.read()
        peak = max(peak, sum(each.output.unsent for each in served.site.channels))
    assert peak <= LIMIT
    assert any(client.is_reset for client in stalled)
    # A heartbeat in the middle of a change would break the value or the chunks.
    reader.received += b"0\r\n\r\n"
    [(_, body)] = reader.responses()
    assert body.count(value) == changes
    for client in (*stalled, reader):
        client.socket.close()
    served.network.advance(1)
    assert budget.used == 0
