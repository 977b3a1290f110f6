"""Faults that were found with real clients and real processes."""

from hraftd.node.etcd_api.grpc.connection import MAX_UNTRUSTED_STREAMS
from tests.etcd_api.grpc import Client, WithClient, framed, message
from tests.tools.grpc_codes import Code

KEY = message((1, b"a"))
KEYS, EVENTS = 2, 11


class RegressionTests(WithClient):
    def test_watches_of_a_client_that_does_not_read_hold_no_room(self):
        value, watches = bytes(100_000), 30
        self.site.output_budget.limit = 40 * len(value)
        slow = Client(self.node, window=10_000)
        stream = slow.begin("Watch/Watch")
        slow.send(stream, framed(message((1, KEY))) * watches)
        # While the budget is full, all of the watches wait for room.
        self.site.output_budget.add(self.site.output_budget.limit)
        self.client.put(b"a", value)
        self.site.output_budget.add(-self.site.output_budget.limit)
        slow.wait()
        assert len(self.client.call("KV/Range", KEY).response[KEYS]) == 1
        slow.is_reading = True
        slow.h2.increment_flow_control_window(1 << 20, stream.id)
        slow.wait()
        assert sum(len(each[EVENTS]) for each in stream.messages) == watches

    def test_calls_sent_before_the_limit_is_known_are_all_served(self):
        client = self.client
        # A client need not wait for the node's settings before it makes calls.
        count = 2 * MAX_UNTRUSTED_STREAMS
        client.h2.remote_settings.max_concurrent_streams = count
        client.h2.remote_settings.acknowledge()
        calls = [client.begin("KV/Put") for _ in range(count)]
        for call in calls:
            client.h2.send_data(call.id, framed(KEY), end_stream=True)
        client.settle()
        client.wait()
        assert {call.status for call in calls} == {(Code.OK, "")}
