"""A call ends when its ``grpc-timeout`` does, with or without a shortcut."""

import pytest

from hraftd.node.gateway.pending import Pending
from tests.etcd_api.grpc import WithClient, message

EXCEEDED = 4, "context deadline exceeded"


class DeadlineTests(WithClient):
    def test_expired_write_is_not_applied(self):
        # Only a connection that has had a response takes shortcuts.
        for _ in range(2):
            assert self.client.put(b"late", grpc_timeout="0n").status == EXCEEDED
            assert self.client.put(b"a", grpc_timeout="1S").response
        assert self.node.store.get("etcd/key/late") is None

    @pytest.mark.medium
    def test_waiting_work_is_cancelled_at_the_deadline(self):
        client, waits = self.client, []
        client.put(b"a")

        def wait(*_):
            waits.append(Pending())
            return waits[-1]

        self.patch(self.site.root.etcd.backend.requests, "submit", wait)
        timeouts = {"99999999n": 0.1, "500000u": 0.5, "700m": 0.7, "2S": 2, "1M": 60}
        for method in ("KV/Put", "KV/DeleteRange"):
            for timeout, seconds in timeouts.items():
                call = client.call(method, message((1, b"a")), grpc_timeout=timeout)
                client.wait(seconds - 0.1)
                assert (call.status, waits[-1].is_done) == (None, False)
                client.wait(0.15)
                assert (call.status, waits[-1].is_done) == (EXCEEDED, True)
        self.assert_released()

    def test_finished_calls_leave_no_timer(self):
        self.client.put(b"a")
        self.client.call("KV/Range", message((1, b"a")))
        timers = len(self.node.clock.getDelayedCalls())
        for method in ("KV/Put", "KV/Range", "KV/DeleteRange"):
            for timeout in ("99999999H", "soon", ""):
                key = message((1, b"a"))
                assert self.client.call(method, key, grpc_timeout=timeout).response
        self.client.wait(0.2)
        assert len(self.node.clock.getDelayedCalls()) <= timers
