"""Writes that wait in the node's write queue, with or without a shortcut."""

import pytest
from twisted.internet.defer import Deferred

from hraftd.node.etcd_api.grpc import connection
from tests.etcd_api.grpc import WithClient, framed, message

pytestmark = pytest.mark.medium

REFUSED = 14, "too many requests are already waiting; try again"

#: A method with a shortcut, and one without.
_WAYS = "KV/Put", "KV/DeleteRange"


class QueuedWriteTests(WithClient):
    def setUp(self):
        super().setUp()
        self.client.put(b"first")
        #: A command that fills the window until it is given a result.
        self.large = self.node.gateway._concurrency_limit.track(10**6, 0, Deferred())

    def begin(self, key, method="KV/Put", **metadata):
        call = self.client.begin(method, **metadata)
        self.client.h2.send_data(call.id, framed(message((1, key))), end_stream=True)
        return call

    def test_writes_keep_their_order_whichever_way_they_take(self):
        methods = ["KV/Put", "KV/DeleteRange", "KV/Put", "KV/DeleteRange", "KV/Put"]
        calls = [self.begin(b"k", method) for method in methods]
        self.client.wait(1)
        assert self.client.call("KV/Range", message((1, b"first"))).response
        assert not any(call.status for call in calls)
        self.large.callback(None)
        self.client.wait(1)
        deleted = 2
        assert [call.response[deleted] for call in calls[1::2]] == [[1], [1]]
        assert self.node.store.get("etcd/key/k") is not None
        self.assert_released()

    def test_write_that_leaves_the_shortcut_after_its_wait_keeps_its_place(self):
        puts = [message((2, message((1, key), (2, b"old")))) for key in (b"j", b"k")]
        request = message(*((2, it) for it in puts))
        transaction = self.client.begin("KV/Txn", grpc_timeout="9S")
        self.client.h2.send_data(transaction.id, framed(request), end_stream=True)
        put = self.client.put(b"k", b"new")
        self.client.wait(2)
        self.large.callback(None)
        self.client.wait(1)
        assert transaction.response
        assert put.response
        assert self.node.store.get("etcd/key/k").value.endswith("new")

    def test_reads_without_a_shortcut_do_not_wait(self):
        keys_only = 8, 1
        assert self.client.call("KV/Range", message((1, b"k"), keys_only)).response
        assert self.client.call("Maintenance/Status").response

    def test_late_writes_are_refused_only_after_a_call_has_timed_out(self):
        expired = self.begin(b"expired", grpc_timeout="2S")
        self.client.settle()
        self.client.wait(0.5)
        late = self.begin(b"late", grpc_timeout="2S")
        long_way = self.begin(b"first", "KV/DeleteRange", grpc_timeout="2S")
        patient = self.begin(b"patient", grpc_timeout="9S")
        self.client.settle()
        self.client.wait(1.6)
        fresh = self.begin(b"fresh", grpc_timeout="2S")
        self.client.settle()
        self.large.callback(None)
        self.client.wait(0.2)
        assert expired.status == (4, "context deadline exceeded")
        assert late.status == long_way.status == REFUSED
        assert patient.response
        assert fresh.response
        stored = [name for name, _ in self.node.store.records("etcd/key/", "")]
        assert stored == ["etcd/key/first", "etcd/key/fresh", "etcd/key/patient"]
        self.assert_released()

    def test_call_is_late_if_its_message_came_long_after_its_headers(self):
        self.begin(b"expired", grpc_timeout="2S")
        self.client.settle()
        self.client.wait(0.5)
        calls = [self.client.begin(it, grpc_timeout="2S") for it in _WAYS]
        self.client.settle()
        self.client.wait(1.6)
        for call in calls:
            self.client.h2.send_data(call.id, framed(message((1, b"k"))), True)
        self.client.settle()
        self.large.callback(None)
        self.client.wait(0.2)
        assert [call.status for call in calls] == [REFUSED] * len(_WAYS)

    def test_fresh_call_is_not_late_on_an_old_node(self):
        self.client.wait(3)
        self.begin(b"expired", grpc_timeout="2S")
        self.client.settle()
        self.client.wait(2.1)
        calls = [self.begin(b"k", it, grpc_timeout="2S") for it in _WAYS]
        self.client.settle()
        self.large.callback(None)
        self.client.wait(0.2)
        assert all(call.response for call in calls)

    def test_call_that_leaves_the_shortcut_is_timed_from_its_arrival(self):
        tally = self.site.traffic.tally(b"POST", b"/v3/kv/put")
        before = tally.durations.total
        call = self.begin(b"")
        self.client.settle()
        self.client.wait(2)
        self.large.callback(None)
        self.client.wait()
        assert call.status == (3, "etcdserver: key is not provided")
        assert tally.durations.total - before == pytest.approx(2, abs=0.2)

    def tolerated_pings(self, method, *, has_room):
        """Make a call, and count the frames that then end the connection."""
        self.start()
        self.client.put(b"first")
        limit = self.node.gateway._concurrency_limit
        command = limit.track(0 if has_room else 10**6, 0, Deferred())
        call = self.begin(b"k", method)
        self.client.settle()
        command.callback(None)
        self.client.wait(0.1)
        assert call.response
        count = 0
        while self.client.goodbye is None:
            self.client.h2.ping(bytes(8))
            self.client.settle()
            count += 1
        return count

    def test_only_a_call_that_has_to_wait_earns_its_client_a_reset(self):
        self.patch(connection, "MAX_CONTROL_FRAMES", 10)
        usual = self.tolerated_pings("KV/Range", has_room=True)
        for method in *_WAYS, "KV/Range", "Maintenance/Status":
            assert self.tolerated_pings(method, has_room=True) == usual
            earned = self.tolerated_pings(method, has_room=False) - usual
            assert earned == (method in _WAYS), method

    def test_refused_call_is_timed_from_its_arrival(self):
        tally = self.site.traffic.tally(b"POST", b"/v3/kv/put")
        self.client.wait(5)
        before, began = tally.durations.total, self.site.seconds()
        call = self.begin(b"k")
        while not call.status:
            self.client.wait(1)
        assert (call.status, tally.codes[503]) == (REFUSED, 1)
        counts = self.site.traffic.grpc.methods[b"/etcdserverpb.KV/Put"]
        assert counts.handled[REFUSED[0]] == 1
        waited = self.site.seconds() - began
        assert tally.durations.total - before == pytest.approx(waited, abs=2)

    def test_client_may_cancel_all_of_its_queued_calls_at_once(self):
        self.patch(connection, "MAX_CONTROL_FRAMES", 10)
        self.client.connection.channel._grpc._allowance = 10
        calls = [self.begin(b"k", it) for it in ["KV/Put", "KV/DeleteRange"] * 50]
        self.client.settle()
        for call in calls:
            self.client.h2.reset_stream(call.id)
        self.client.settle()
        assert (self.client.goodbye, self.site.write_queue.waiting) == (None, 0)
        self.assert_released()

    def test_burst_beyond_the_nodes_memory_waits_at_the_client(self):
        self.site.max_arriving_bytes = 400 * 5000
        calls = [self.begin(b"%d" % number) for number in range(800)]
        self.client.settle()
        assert 0 < self.site.write_queue.waiting < 400
        self.large.callback(None)
        self.client.wait(2)
        assert all(call.response for call in calls)
