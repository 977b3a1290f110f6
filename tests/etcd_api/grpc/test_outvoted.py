"""What gRPC clients get from a node whose data differs from the majority's."""

from hraftd.server.monitoring.replica_checks import OUTVOTED
from tests.etcd_api.grpc import LOCK, WithClient, create, message, parse
from tests.tools.grpc_codes import Code

REFUSED = Code.UNAVAILABLE, OUTVOTED

#: The field of a response that lists the alarms, and the field and value of their type.
ALARMS, TYPE, CORRUPT = 2, 2, 2


class OutvotedTests(WithClient):
    def outvote(self):
        self.node.server.replica_checks.is_outvoted = True
        # Listeners are told of the node's state at regular intervals.
        for _ in range(20):
            self.client.wait()

    def watch(self):
        return self.client.send(self.client.begin("Watch/Watch"), create(b"a"))

    def test_calls_are_refused_even_if_they_were_answered_before(self):
        key, serializable = (1, b"a"), (7, 1)
        requests = [
            ("KV/Put", message(key)),
            ("Lease/LeaseGrant", message((1, 999))),
            ("Lease/LeaseLeases", b""),
            ("KV/Range", message(key)),
            ("KV/Range", message(key, serializable)),
        ]
        for request in requests:
            assert self.client.call(*request).response
        self.outvote()
        for request in reversed(requests):
            assert self.client.call(*request).status == REFUSED, request

    def test_watches_are_sent_to_another_node(self):
        stream = self.watch()
        assert stream.status is None
        self.outvote()
        assert stream.status[0] == Code.UNAVAILABLE
        assert self.watch().status == REFUSED
        self.assert_released()

    def test_client_that_waits_for_a_lock_is_sent_to_another_node(self):
        for lease in (1, 2):
            self.client.call("Lease/LeaseGrant", message((1, 999), (2, lease)))
            call = self.client.call(f"{LOCK}/Lock", message((1, b"q"), (2, lease)))
        assert call.status is None
        self.outvote()
        assert call.status[0] == Code.UNAVAILABLE
        self.assert_released()

    def test_alarm_is_listed(self):
        self.outvote()
        [alarm] = self.client.call("Maintenance/Alarm").response[ALARMS]
        assert parse(alarm)[TYPE] == [CORRUPT]
