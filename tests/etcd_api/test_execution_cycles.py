"""A write that is retried or refused leaves its data in no dead reference cycle."""

import gc
from functools import partial

import pytest
from twisted.internet.defer import fail

from hraftd.errors import LeadershipLost, Overloaded
from hraftd.raft.errors import NotLeader
from tests.etcd_api import WithNode, b64, kv
from tests.etcd_api.grpc import Client
from tests.tools.cycles import dead_cycles, is_precious

pytestmark = pytest.mark.medium

WRITES = {
    "kv/put": kv("k", "v" * 5000),
    "lease/grant": {"TTL": 999},
    "lease/keepalive": {"ID": 7},
    "lock/lock": {"name": b64("lock"), "lease": 7},
}

ERRORS = Overloaded, partial(NotLeader, None), partial(LeadershipLost, "lost")


class CycleTests(WithNode):
    def fail_next_proposal(self, make_error):
        server = self.node.server

        def fail_once(command, *checks):
            del server.propose
            return fail(make_error())

        server.propose = fail_once

    def test_failed_attempts_leave_nothing_precious(self):
        self.response_to("lease/grant", ID=7, TTL=999)
        client = Client(self.node)
        gc.collect()
        gc.disable()
        self.addCleanup(gc.enable)
        for make_error in ERRORS:
            for method, fields in WRITES.items():
                self.fail_next_proposal(make_error)
                answer = self.begin(method, **fields)
                self.browser.network.settle(*[0.1] * 20)
                assert self.successResultOf(answer).code in (200, 504), method
            # This takes a shortcut at first.
            self.fail_next_proposal(make_error)
            call = client.put(b"k", b"v")
            client.wait(1)
            assert call.status
        found = dead_cycles(is_precious, lambda _: False)
        assert not found, "\n".join(found)
