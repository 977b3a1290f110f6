"""Many renewals share log entries, and still mean what each would mean alone."""

from random import Random

import pytest
from attrs import evolve

from hraftd.node.etcd_api import grants as granting
from hraftd.node.etcd_api.execution import TRY_SECONDS, EtcdRequests
from hraftd.node.etcd_api.grants import GRANTS_PER_SECOND, MAX_THROTTLED_GRANTS
from hraftd.node.etcd_api.renewals import LATE_SECONDS
from hraftd.node.gateway.expiry import Expiry
from hraftd.node.gateway.pending import Pending
from hraftd.node.kv.commands import ETCD_BATCH_VERSION
from hraftd.security.users import basic_authorization
from tests.etcd_api.grpc import Client, WithClient, framed, message
from tests.tools.grpc_codes import Code
from tests.web.secure import SECRET, Directory

#: The numbers of fields in the responses about a lease.
ID, TTL = 2, 3


class RenewalTests(WithClient):
    def setUp(self):
        super().setUp()
        Expiry(self.node.server, self.node.store, self.node.clock).startService()
        self.stream = self.client.begin("Lease/LeaseKeepAlive")

    def queue(self, method, *fields):
        """Queue a call, so that it arrives together with what follows."""
        call = self.client.begin(f"Lease/Lease{method}")
        self.client.h2.send_data(call.id, framed(message(*fields)), end_stream=True)
        return call

    def renew(self, leases):
        """Send renewals, and return the id and the TTL of each response."""
        self.stream.data.clear()
        rng, data = Random(0), b""
        for lease in leases:
            data += framed(message((1, lease)))
            # Most frames are one message, but some are more or less.
            size = rng.choice([len(data)] * 5 + [1, 6])
            self.client.h2.send_data(self.stream.id, data[:size])
            data = data[size:]
        self.client.h2.send_data(self.stream.id, data)
        self.client.settle()
        self.client.wait(0.2)
        return [(it[ID][0], sum(it[TTL])) for it in self.stream.messages]

    @pytest.mark.medium
    def test_renewals_and_their_repeats_share_entries_and_keep_their_order(self):
        for lease in range(1, 121):
            self.client.call("Lease/LeaseGrant", message((1, 60), (2, lease)))
        index, leases = self.node.gateway.applied_index, [*range(1, 121)] * 12
        assert self.renew(leases) == [(lease, 60) for lease in leases]
        # The first renewal, all the others, and the clock.
        assert self.node.gateway.applied_index - index <= 4
        self.assert_released()

    @pytest.mark.medium
    def test_renewals_match_a_model_despite_concurrent_changes_and_outages(self):
        """The node plans each transaction before it applies the changes ahead of it."""
        rng, client, ttls = Random(0), self.client, {}
        client.put(b"a")
        for _ in range(40):
            client.wait(rng.choice([0, 2]))
            for lease in rng.sample(range(1, 9), rng.choice([0, 0, 1, 3])):
                self.queue("Revoke", (1, lease))
                ttls[lease] = rng.choice([0, 300, 600, 900])
                if ttls[lease]:
                    self.queue("Grant", (1, ttls[lease]), (2, lease))
            streams = {}
            for lease in rng.sample([-1, *range(1, 9)], 6):
                streams[lease] = self.queue("KeepAlive", (1, lease))
            client.clock.rightNow += rng.choice([0, 0, 5])
            client.settle()
            client.wait(0.2)
            for lease, stream in streams.items():
                ttl = ttls.get(lease, 0)
                assert sum(stream.response[TTL]) == ttl
                left = client.call("Lease/LeaseTimeToLive", message((1, lease)))
                assert left.response[TTL][0] in (ttl - 1, ttl)
        self.assert_released()

    def test_repeat_is_never_answered_by_an_earlier_renewal(self):
        self.client.call("Lease/LeaseGrant", message((1, 60), (2, 7)))
        self.client.h2.send_data(self.stream.id, framed(message((1, 7))))
        self.queue("Revoke", (1, 7))
        assert self.renew([7]) == [(7, 60), (7, 0)]

    def test_many_renewals_share_one_command_only_if_the_tuning_says_so(self):
        gateway, leases = self.node.gateway, range(1, 40)
        self.client.call("Lease/LeaseGrant", message((1, 60), (2, 7)))
        for is_on in False, True:
            gateway.tuning = evolve(gateway.tuning, etcd_batches=is_on)
            responses = self.renew(leases)[-len(leases) :]
            assert responses == [(it, 60 if it == 7 else 0) for it in leases]
            assert (gateway.store.version >= ETCD_BATCH_VERSION) == is_on

    def test_grants_wait_only_while_many_renewals_are_late(self):
        client = self.client
        for count, is_late, waits in ((3, 1, False), (99, 0, False), (99, 1, True)):
            for lease in range(1, count + 1):
                client.h2.send_data(self.stream.id, framed(message((1, lease))))
            client.connection.channel.dataReceived(client.h2.data_to_send())
            client.clock.rightNow += 3 if is_late else 0
            client.wait(0.1)
            grant = client.call("Lease/LeaseGrant", message((1, 60)))
            assert (grant.status is None) == waits
        client.wait(2 * LATE_SECONDS)
        assert grant.response[TTL] == [60]

    def grants_in_flight(self, count, min_samples=1):
        """Ask for leases, hold up their writes, and return how many have begun."""
        in_flight = []

        def hold_up(*_):
            in_flight.append(Pending())
            return in_flight[-1]

        self.client.put(b"a")
        self.patch(granting, "MIN_SAMPLES", min_samples)
        self.patch(self.node.gateway, "write_etcd", hold_up)
        grants = [self.queue("Grant", (1, 60)) for _ in range(count)]
        self.client.settle()
        self.client.clock.advance(TRY_SECONDS)
        self.client.h2.reset_stream(grants[0].id)
        self.client.settle()
        # The others do not wait for ever.
        assert all(it.status[0] == Code.UNAVAILABLE for it in grants[len(in_flight) :])
        return len(in_flight)

    def queue_grants(self, count):
        """Ask for leases 1 to ``count``; also return the ids whose writes begin."""
        begun = []

        def hold_up(requests, grant, writable):
            begun.append(grant.ID)
            return Pending()

        self.client.put(b"a")
        self.patch(EtcdRequests, "write", hold_up)
        grants = [self.queue("Grant", (1, 60), (2, it + 1)) for it in range(count)]
        self.client.settle()
        return grants, begun

    def give_up(self, grants):
        for grant in grants:
            self.client.h2.reset_stream(grant.id)
            self.client.settle()

    def test_burst_of_grants_does_not_delay_the_grant_of_another_connection(self):
        grants, begun = self.queue_grants(3 * MAX_THROTTLED_GRANTS)
        Client(self.node).call("Lease/LeaseGrant", message((1, 60), (2, 999)))
        self.give_up(grants[:2])
        assert begun[MAX_THROTTLED_GRANTS:] == [MAX_THROTTLED_GRANTS + 1, 999]

    def test_newest_grant_goes_first_once_a_waiting_caller_has_given_up(self):
        count = 3 * MAX_THROTTLED_GRANTS
        grants, begun = self.queue_grants(count)
        self.give_up([grants[MAX_THROTTLED_GRANTS], *grants[:2]])
        assert begun[MAX_THROTTLED_GRANTS:] == [count, MAX_THROTTLED_GRANTS + 2]

    def renew_many_in(self, seconds):
        client = self.client
        for lease in range(1, 100):
            client.h2.send_data(self.stream.id, framed(message((1, lease))))
        client.connection.channel.dataReceived(client.h2.data_to_send())
        client.clock.rightNow += seconds
        client.wait(2 * LATE_SECONDS)

    def test_many_grants_are_in_flight_if_renewals_are_slow_only_from_distance(self):
        self.renew_many_in(2 * LATE_SECONDS)
        most = int(GRANTS_PER_SECOND * LATE_SECONDS)
        assert self.grants_in_flight(most + 5) == most

    def test_few_grants_are_in_flight_until_the_distance_is_known(self):
        self.renew_many_in(2 * LATE_SECONDS)
        assert self.grants_in_flight(50, granting.MIN_SAMPLES) == MAX_THROTTLED_GRANTS

    def test_few_grants_are_in_flight_near_the_leader(self):
        self.renew_many_in(2 * LATE_SECONDS)
        self.queue("Grant", (1, 60))
        self.client.wait()
        assert self.grants_in_flight(50) == MAX_THROTTLED_GRANTS

    @pytest.mark.medium
    def test_few_grants_are_in_flight_after_renewals_were_late(self):
        self.renew_many_in(LATE_SECONDS / 2)
        self.renew_many_in(6 * LATE_SECONDS)
        assert self.grants_in_flight(300) == MAX_THROTTLED_GRANTS

    def test_restricted_user_renews_in_bulk_but_not_the_leases_of_others(self):
        self.start(security=Directory(ann="write:etcd/lease/ write:etcd/key/a", bob=""))
        client = self.client
        admin, ann, bob = (
            basic_authorization(f"{name}:{name}{SECRET}").decode()
            for name in ("admin", "ann", "bob")
        )
        for lease in range(1, 10):
            key = b"b" if lease == 9 else b"a%d" % lease
            client.call("Lease/LeaseGrant", message((1, 60), (2, lease)), token=admin)
            client.call("KV/Put", message((1, key), (3, lease)), token=admin)
        index = self.node.gateway.applied_index
        for token, allowed in ((ann, range(1, 9)), (bob, [])):
            self.stream = client.begin("Lease/LeaseKeepAlive", token=token)
            assert self.renew(range(1, 10)) == [(lease, 60) for lease in allowed]
            assert self.stream.status[0] == Code.PERMISSION_DENIED
        # The first renewal, the other allowed ones, and the refused one.
        assert self.node.gateway.applied_index - index == 3
        self.assert_released()
