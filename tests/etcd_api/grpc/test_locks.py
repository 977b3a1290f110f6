"""The lock and election services, and the health check."""

from random import Random

import pytest

from hraftd.node.etcd_api.grpc import leaders
from tests.etcd_api.grpc import (
    ELECTION,
    LOCK,
    Client,
    WithClient,
    framed,
    message,
    parse,
)
from tests.tools.grpc_codes import Code
from tests.tools.seeds import SEED
from tests.web.secure import SECRET, SecureNodes

HEALTH = "/grpc.health.v1.Health/Check"

#: The field that follows the header in these responses, and the value of a pair.
RESULT, VALUE = 2, 5

#: In hexadecimal, some of these are prefixes of others.
LEASES = (0x1, 0x1A, 0x1AB, 0x2)


def key_of(lease):
    return b"q/%x" % lease


class LockTests(WithClient):
    def grant(self, lease):
        assert self.client.call(
            "Lease/LeaseGrant", message((1, 999), (2, lease))
        ).response

    def lock(self, lease, **metadata):
        request = message((1, b"q"), (2, lease))
        return self.client.call(f"{LOCK}/Lock", request, **metadata)

    def unlock(self, lease):
        assert self.client.call(f"{LOCK}/Unlock", message((1, key_of(lease)))).response

    def cancel(self, call):
        self.client.h2.reset_stream(call.id)
        self.client.settle()
        self.client.wait()

    @pytest.mark.medium
    def test_lock_passes_in_order_of_arrival_whatever_its_clients_do(self):
        random, queue, waiting, granted = Random(SEED), [], {}, 0
        for lease in LEASES:
            self.grant(lease)
        for _ in range(200):
            lease = random.choice(LEASES)
            if lease not in queue:
                queue.append(lease)
                if random.random() < 0.3:
                    # Go's client puts the key itself.
                    self.client.call("KV/Put", message((1, key_of(lease)), (3, lease)))
                else:
                    waiting[lease] = self.lock(lease)
            elif lease in waiting and random.random() < 0.6:
                # A retry keeps its place, although the first call is then cancelled.
                first, waiting[lease] = waiting[lease], self.lock(lease)
                self.cancel(first)
            else:
                queue.remove(lease)
                if lease in waiting:
                    self.cancel(waiting.pop(lease))
                elif random.random() < 0.5:
                    self.unlock(lease)
                else:
                    self.client.call("Lease/LeaseRevoke", message((1, lease)))
                    self.grant(lease)
            if queue and queue[0] in waiting:
                assert waiting.pop(queue[0]).response[RESULT] == [key_of(queue[0])]
                granted += 1
            assert not any(call.status for call in waiting.values())
        assert granted > 20
        self.client.connection.lose()
        self.assert_released()

    def test_late_cleanup_of_a_cancelled_call_cannot_release_a_held_lock(self):
        for cancelled in (0, 1):
            self.start()
            for lease in (1, 2, 3):
                self.grant(lease)
            self.lock(1)
            calls = [self.lock(2), self.lock(2)]
            requests, held_up = self.site.root.etcd.backend.requests, []

            async def hold_up(txn, writable, held_up=held_up):
                held_up.append(txn)

            patch = self.patch(requests, "write", hold_up)
            self.cancel(calls.pop(cancelled))
            patch.restore()
            self.unlock(1)
            assert calls[0].response
            [cleanup] = held_up
            requests.submit(cleanup, None)
            assert self.lock(3).status is None

    def test_call_that_is_cancelled_during_its_write_leaves_no_key(self):
        self.grant(1)
        self.grant(2)
        client = self.client
        call = client.begin(f"{LOCK}/Lock")
        client.h2.send_data(call.id, framed(message((1, b"q"), (2, 1))), True)
        client.connection.channel.dataReceived(client.h2.data_to_send())
        self.cancel(call)
        assert self.lock(2).response

    def test_waiter_whose_lease_has_ended_does_not_get_the_lock(self):
        self.grant(1)
        self.grant(2)
        self.lock(1)
        waiter = self.lock(2)
        self.client.call("Lease/LeaseRevoke", message((1, 2)))
        self.unlock(1)
        assert waiter.status == (Code.UNKNOWN, "mutex: session is expired")
        for missing in (2, -2):
            assert self.lock(missing).status[0] == Code.NOT_FOUND

    def test_slow_observer_gets_every_value_without_a_backlog_on_the_node(self):
        slow = Client(self.node, window=10)
        observer = slow.call(f"{ELECTION}/Observe", message((1, b"q")))
        values = [bytes([number]) * 100_000 for number in range(5)]
        campaign = message((1, b"q"), (3, values[0]))
        [leader] = self.client.call(f"{ELECTION}/Campaign", campaign).response[RESULT]
        for value in values[1:]:
            self.client.call(f"{ELECTION}/Proclaim", message((1, leader), (2, value)))
        assert self.site.output_budget.used < 2 * len(values[0])
        slow.h2.increment_flow_control_window(1 << 20, observer.id)
        slow.settle()
        slow.wait(1)
        assert [parse(it[RESULT][0])[VALUE][0] for it in observer.messages] == values
        current = self.client.call(f"{ELECTION}/Leader", message((1, b"q"))).response
        assert current[RESULT] == observer.messages[-1][RESULT]

    def test_observer_that_requires_a_leader_ends_without_one(self):
        name = message((1, b"q"))
        strict = self.client.call(f"{ELECTION}/Observe", name, hasleader="true")
        lenient = self.client.call(f"{ELECTION}/Observe", name)
        self.patch(leaders.LeaderRequirement, "_knows_leader", False)
        self.node.server.consensus.step_down()
        self.client.wait(2 * leaders.GRACE_SECONDS)
        no_leader = Code.UNAVAILABLE, "etcdserver: no leader"
        assert (strict.status, lenient.status) == (no_leader, None)

    def test_rights_apply_to_every_call_and_to_open_ones(self):
        nodes = SecureNodes(
            app="write:etcd/", other="write:etcd/key/x write:etcd/lease/"
        )
        self.client = Client(nodes.nodes[0])
        app, other = ({"token": f"Bearer {name}{SECRET}"} for name in ("app", "other"))
        name, leader = message((1, b"q")), message((1, message((2, b"q/1"))))
        for method, request in (
            *((f"{LOCK}/{each}", name) for each in ("Lock", "Unlock")),
            *((f"{ELECTION}/{it}", name) for it in ("Campaign", "Leader", "Observe")),
            *((f"{ELECTION}/{each}", leader) for each in ("Proclaim", "Resign")),
        ):
            code, _ = self.client.call(method, request, **other).status
            assert code == Code.PERMISSION_DENIED, method
        assert not self.client.call("Lease/LeaseLeases", **app).response[RESULT]
        assert self.lock(0, **app).response
        calls = (
            self.lock(0, **app),
            self.client.call(f"{ELECTION}/Observe", name, **app),
        )
        assert not any(call.status for call in calls)
        nodes.directory.change(app="write:etcd/key/x")
        self.client.wait()
        assert {call.status[0] for call in calls} == {Code.PERMISSION_DENIED}

    def test_health_check_needs_no_user(self):
        client, serving = Client(SecureNodes().nodes[0]), {1: [1]}
        assert client.call(HEALTH).response == serving
        assert client.call(HEALTH, message((1, b"other"))).status[0] == Code.NOT_FOUND
