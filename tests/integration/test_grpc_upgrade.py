"""Under gRPC load, a cluster is upgraded, and then rolled back."""

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count
from threading import Event

import pytest

from tests.tools.nodes import leader_among, until_caught_up
from tests.tools.processes import DEADLINE, until

from .releases import transfer_leadership_to

# Not importorskip, as trial imports this module too.
try:
    import grpc
    from aetcd import rpc
except ImportError:
    grpc = None

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(grpc is None, reason='pip install ".[bench]"'),
]

CHANNEL_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_reconnect_backoff_ms", 200),
)

#: How many puts each node has in flight.
BURST = 16


class Writer:
    """Creates keys through one node, and records the revisions that it is told."""

    def __init__(self, node, channel):
        self._name, self._keys = node.id, rpc.KVStub(channel)
        self.acknowledged = {}

    def run(self, done):
        numbers, latest = count(), 0
        while not done.is_set():
            keys = [f"{self._name}/{next(numbers)}".encode() for _ in range(BURST)]
            calls = {key: self._put(key) for key in keys}
            revisions = {}
            for key, call in calls.items():
                # 1.0.0 fails the calls that are in flight when it stops.
                with suppress(grpc.RpcError):
                    revisions[key] = call.result().header.revision
            assert all(revision > latest for revision in revisions.values())
            latest = max(revisions.values(), default=latest)
            self.acknowledged |= revisions

    def _put(self, key):
        request = rpc.PutRequest(key=key)
        return self._keys.Put.future(request, timeout=DEADLINE, wait_for_ready=True)

    def wait_for_more(self):
        enough = len(self.acknowledged) + 10 * BURST
        until(lambda: len(self.acknowledged) >= enough, f"{self._name} accepts puts")

    def stored(self):
        """Return the revision of every key at this node."""
        request = rpc.RangeRequest(key=b"\0", range_end=b"\0")
        found = self._keys.Range(request, timeout=DEADLINE).kvs
        assert {each.version for each in found} == {1}
        return {each.key: each.mod_revision for each in found}


def entries_saved(nodes):
    """Return how far the indexes that clients see are ahead of the log, at least."""
    leader = leader_among(nodes)
    index = leader.set(probe="").content["index"]
    return index - leader.status()["commit_index"]


def test_every_put_keeps_its_revision_through_an_upgrade_and_a_rollback(
    processes, released
):
    old, current = (sys.executable, str(released)), ()
    nodes = processes.cluster(3, prefix=old, options=("--election-timeout", "2s"))
    first, second, last = nodes
    done = Event()

    def restart(node, prefix):
        node.stop()
        node.prefix = prefix
        node.start()
        # Both versions lead in turn.
        for leader in first, last:
            transfer_leadership_to(leader, nodes)
            for writer in writers:
                writer.wait_for_more()

    with ExitStack() as channels, ThreadPoolExecutor() as pool:
        writers = []
        for node in nodes:
            channel = grpc.insecure_channel(node.http, CHANNEL_OPTIONS)
            writers.append(Writer(node, channels.enter_context(channel)))
        loads = [pool.submit(writer.run, done) for writer in writers]
        try:
            restart(first, current)
            restart(second, current)
            until(lambda: entries_saved(nodes) > 0, "puts share entries")
            # This node goes back with a snapshot, whatever the others have.
            assert first.ask("POST", "/snapshot").status == 200
            restart(first, old)
            restart(second, old)
            for node in nodes:
                restart(node, current)
        finally:
            done.set()
            for load in loads:
                load.result()

        until_caught_up(nodes)
        stored = writers[0].stored()
        assert len(set(stored.values())) == len(stored)
        for writer in writers:
            assert writer.stored() == stored
            assert writer.acknowledged.items() <= stored.items()
    processes.assert_no_alarm()
    print(sum(len(each.acknowledged) for each in writers), "of", len(stored), "puts")
