"""No client can make a node hold unbounded memory, or disturb other connections."""

from random import Random

from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from hraftd.node.etcd_api.grpc import connection, renewals, streams
from hraftd.node.web.connections.backpressure import STALLED_TICKS, TICK_SECONDS
from hraftd.node.web.site import TIMEOUT
from tests.etcd_api.grpc import Client, WithClient, framed, message
from tests.tools.grpc_codes import Code
from tests.web.secure import Directory

#: The numbers of fields in the responses to a range and to a call about a lease.
KVS = LEASE_ID = 2

READ = message((1, b"a"))


class InputTests(WithClient):
    def test_more_streams_are_allowed_only_after_an_allowed_call(self):
        settings = self.client.h2.remote_settings
        assert settings.max_concurrent_streams == connection.MAX_UNTRUSTED_STREAMS
        self.client.put(b"a")
        assert settings.max_concurrent_streams == connection.MAX_STREAMS
        self.start(security=Directory())
        self.client.put(b"a")
        self.client.call("Auth/Authenticate")
        settings = self.client.h2.remote_settings
        assert settings.max_concurrent_streams == connection.MAX_UNTRUSTED_STREAMS

    def test_flood_of_pings_or_resets_ends_the_connection(self):
        def ping(client):
            client.h2.ping(bytes(8))

        def reset(client):
            client.h2.reset_stream(client.begin("KV/Range").id)

        def widen(client):
            if not client.h2.open_outbound_streams:
                client.begin("KV/Range")
            client.h2.increment_flow_control_window(1, max(client.calls))

        for flood in (ping, reset, widen):
            stranger, known = Client(self.node), Client(self.node)
            known.put(b"a")
            for client in (stranger, known):
                for _ in range(2 * connection.MAX_UNTRUSTED_CONTROL_FRAMES):
                    flood(client)
                client.settle()
            assert stranger.goodbye == ErrorCodes.ENHANCE_YOUR_CALM
            assert known.put(b"a").status == (Code.OK, "")

    def test_every_call_may_come_with_a_window_update(self):
        self.start(security=Directory())
        client = self.client
        for _ in range(connection.MAX_UNTRUSTED_STREAMS):
            call = client.begin("KV/Range")
            client.h2.increment_flow_control_window(5, call.id)
            client.h2.send_data(call.id, framed(READ), end_stream=True)
        client.h2.ping(bytes(8))
        client.wait()
        assert client.goodbye is None
        assert all(it.status for it in client.calls.values())

    def test_health_checker_may_ping_after_every_response(self):
        self.patch(connection, "MAX_UNTRUSTED_CONTROL_FRAMES", 5)
        client = Client(self.node)
        for _ in range(10):
            call = client.begin("/grpc.health.v1.Health/Check")
            client.h2.send_data(call.id, framed(b""), end_stream=True)
            client.h2.ping(bytes(8))
            client.settle()
            assert client.goodbye is None

    def test_client_may_acknowledge_many_responses_at_once(self):
        client, responses = self.client, 20
        self.patch(connection, "MAX_CONTROL_FRAMES", 10)
        for _ in range(responses):
            client.put(b"a")
        for goodbye in (None, ErrorCodes.ENHANCE_YOUR_CALM):
            for _ in range(3 * responses):
                client.h2.increment_flow_control_window(1)
            client.settle()
            assert client.goodbye == goodbye

    def test_headers_are_limited_after_decompression(self):
        # Compressed, each repetition of a header takes one byte.
        headers = [(":method", "POST"), (":scheme", "http"), (":path", "/")]
        # Decompressed, these exceed the limit of 16 KiB.
        headers += [(":authority", "node"), *[("x", "y" * 1000)] * 20]
        self.client.h2.send_headers(1, headers)
        self.client.settle()
        assert self.client.goodbye == ErrorCodes.ENHANCE_YOUR_CALM

    def test_malformed_frame_ends_only_its_own_connection(self):
        broken = Client(self.node)
        broken.send(broken.begin("KV/Put"), framed(bytes(99))[:50])
        # Data for stream 0.
        broken.connection.channel.dataReceived(bytes(9))
        broken.settle()
        assert broken.goodbye == ErrorCodes.PROTOCOL_ERROR
        assert self.client.put(b"a").status == (Code.OK, "")
        self.assert_released()

    def test_bad_message_ends_only_its_own_call(self):
        client = self.client
        # The limits are 8 MiB for a put, about 18 KiB for a range, and 10,000
        # operations. The first five bytes of a message announce its size.
        too_long = b"\0" + (9 << 20).to_bytes(4, "big")
        for method, data, code in (
            ("KV/Put", too_long, Code.RESOURCE_EXHAUSTED),
            ("KV/Range", framed(bytes(99_000))[:5], Code.RESOURCE_EXHAUSTED),
            ("KV/Put", framed(b"\xff"), Code.INVALID_ARGUMENT),
            ("KV/Put", framed(READ)[:-1], Code.INTERNAL),
            ("KV/Put", framed(READ, is_compressed=True), Code.UNIMPLEMENTED),
            ("KV/Txn", framed(message((1, b"")) * 30_000), Code.INVALID_ARGUMENT),
        ):
            call = client.send(client.begin(method), data, is_last=True)
            assert call.status[0] == code
        assert client.put(b"a").status == (Code.OK, "")
        self.assert_released()

    def test_call_that_is_reset_at_once_is_never_served(self):
        call = self.client.begin("KV/Put")
        self.client.h2.send_data(call.id, framed(READ), end_stream=True)
        self.client.h2.reset_stream(call.id)
        self.client.wait()
        assert self.client.call("KV/Range", READ).response[KVS] == []
        self.assert_released()

    def test_incomplete_messages_share_the_limit_for_arriving_bytes(self):
        self.site.max_arriving_bytes = 25_000
        begun = framed(bytes(99_000))[:10_000]
        started = [self.client.send(self.client.begin("KV/Put"), begun) for _ in "abc"]
        assert [call.status and call.status[0] for call in started] == [
            None,
            None,
            Code.UNAVAILABLE,
        ]

    def test_stream_has_a_limited_number_of_waiting_requests(self):
        self.patch(renewals, "MAX_RENEWALS", 5)
        stream = self.client.begin("Lease/LeaseKeepAlive")
        self.client.send(stream, framed(message((1, 7))) * 6)
        assert stream.status == (
            Code.RESOURCE_EXHAUSTED,
            "etcdserver: too many requests",
        )
        self.assert_released()

    def test_only_open_calls_keep_a_connection_alive(self):
        idle, stranger = Client(self.node), Client(self.node)
        idle.put(b"a")
        stranger.begin("Watch/Watch")
        watch = self.client.begin("Watch/Watch")
        self.client.send(watch, framed(message((1, READ))))
        overdue = self.client.begin("KV/Put")
        for _ in range(3):
            for client in (idle, stranger, self.client):
                client.settle()
            self.node.clock.advance(TIMEOUT)
        assert (idle.goodbye, stranger.goodbye, self.client.goodbye) == (
            ErrorCodes.NO_ERROR,
            ErrorCodes.NO_ERROR,
            None,
        )
        assert (overdue.status[0], watch.status) == (Code.UNAVAILABLE, None)


class ManyStreamsTests(WithClient):
    def open_streams(self, client, count, **metadata):
        """Open streams that each renew one lease."""
        client.put(b"a")
        opened = []
        for lease in range(1, count + 1):
            opened.append(client.begin("Lease/LeaseKeepAlive", **metadata))
            client.h2.send_data(opened[-1].id, framed(message((1, lease))))
        client.settle()
        client.wait()
        return opened

    def test_streams_beyond_the_memory_budget_fail_but_other_calls_work(self):
        self.site.max_stream_bytes = 100_000
        served = []
        for padding in ("", "x" * 3000):
            client = Client(self.node)
            opened = self.open_streams(client, 50, padding=padding)
            served.append(sum(len(it.messages) for it in opened))
            refused = {it.status[0] for it in opened[served[-1] :]}
            assert refused == {Code.RESOURCE_EXHAUSTED}
            assert client.call("Maintenance/Status").status == (Code.OK, "")
            client.connection.lose()
            assert self.site.stream_bytes == 0
        assert served[0] > served[1] > 0

    def test_burst_of_calls_on_one_connection_leaves_room_for_others(self):
        budget = self.site.max_stream_bytes = 1_000_000
        clients = [Client(self.node) for _ in range(3)]
        for client in clients:
            assert client.put(b"a").status == (Code.OK, "")
        first, second, bystander = clients

        def burst(client):
            # Go's client sends the headers of all calls before their messages.
            calls = [client.begin("KV/Put") for _ in range(500)]
            client.settle()
            assert calls[-1].status[0] == Code.RESOURCE_EXHAUSTED

        burst(first)
        assert 0.99 * budget < self.site.stream_bytes <= budget
        grant = bystander.call("Lease/LeaseGrant", message((1, 60)))
        assert grant.status == (Code.OK, "")
        burst(second)
        assert budget < self.site.stream_bytes <= budget + budget // 8

    def test_silent_streams_leave_room_for_the_first_call(self):
        for options in ({}, {"security": Directory()}):
            self.start(**options)
            for _ in range(connection.MAX_UNTRUSTED_STREAMS + 1):
                self.client.begin("Watch/Watch")
                self.client.settle()
            assert (self.client.put(b"a").status[0] == Code.OK) == (not options)

    def test_strangers_calls_are_limited_in_number_and_in_memory(self):
        self.patch(connection, "MAX_UNTRUSTED_BYTES", budget := 400_000)
        for size, most in (0, connection.MAX_UNTRUSTED_STREAMS), (3000, budget // 5000):
            self.start(security=Directory())
            client = self.client
            client.h2.remote_settings.max_concurrent_streams = count = 150
            client.h2.remote_settings.acknowledge()
            pad = "a" * size
            calls = [client.begin("Auth/Authenticate", pad=pad) for _ in range(count)]
            client.settle()
            assert most // 2 < sum(call.reset is None for call in calls) <= most

    def test_client_may_reset_all_of_its_streams_at_once(self):
        self.patch(connection, "MAX_CONTROL_FRAMES", 10)
        self.patch(connection, "_MAX_ALLOWANCE", 10)
        for stream in self.open_streams(self.client, 100):
            self.client.h2.reset_stream(stream.id)
            self.client.settle()
        assert self.client.goodbye is None

    def test_only_streams_that_can_send_are_resumed(self):
        rng, slow = Random(0), Client(self.node, window=1)
        opened = self.open_streams(slow, 50)
        resumed, resume = [], streams.GrpcStream.resume
        self.patch(streams.GrpcStream, "resume", lambda it: resumed.append(resume(it)))
        channel = slow.connection.channel
        for count in range(1, 100):
            if rng.random() < 0.5:
                channel.pauseProducing()
            slow.h2.increment_flow_control_window(1, rng.choice(opened).id)
            slow.settle()
            channel.resumeProducing()
            slow.settle()
            assert len(resumed) == count == sum(len(it.data) - 1 for it in opened)
        slow.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 1000})
        slow.settle()
        assert all(len(it.messages) == 1 for it in opened)
        self.assert_released()


class OutputTests(WithClient):
    def test_unsent_response_counts_towards_the_budget_until_it_is_read(self):
        self.client.put(b"a", bytes(300_000))
        slow = Client(self.node, window=1000)
        call = slow.call("KV/Range", READ)
        # All of the value is unsent, apart from the 1000 bytes of the window.
        assert (call.status, self.site.output_budget.used // 10_000) == (None, 29)
        slow.h2.increment_flow_control_window(1 << 20, call.id)
        slow.settle()
        assert len(call.response[KVS][0]) > 300_000
        self.assert_released()

    def test_responses_wait_while_the_socket_is_full(self):
        self.client.put(b"a", b"1")
        call = self.client.begin("Lease/LeaseKeepAlive")
        self.client.h2.send_data(call.id, framed(message((1, 7))), end_stream=True)
        channel = self.client.connection.channel
        channel.dataReceived(self.client.h2.data_to_send())
        channel.pauseProducing()
        self.client.wait()
        assert (call.data, call.status) == (b"", None)
        channel.resumeProducing()
        self.client.settle()
        assert call.response[LEASE_ID] == [7]
        self.assert_released()

    def test_stalled_streams_are_reset_when_the_budget_is_full(self):
        self.client.put(b"a", bytes(300_000))
        # The budget is full at three quarters: with two responses, but not with one.
        self.site.output_budget.limit = 700_000
        slow = Client(self.node, window=1000)
        stalled = [slow.call("KV/Range", READ) for _ in range(2)]
        waiting = self.client.call("KV/Range", READ)
        assert waiting.status is None
        self.client.wait((STALLED_TICKS + 5) * TICK_SECONDS)
        slow.settle()
        assert [call.reset for call in stalled] == [ErrorCodes.INTERNAL_ERROR, None]
        assert waiting.status == (Code.OK, "")

    def test_many_small_responses_cannot_exceed_the_budget(self):
        self.client.put(b"a", bytes(30_000))
        self.site.output_budget.limit = 100_000
        slow = Client(self.node, window=1000)
        unread = [slow.call("KV/Range", READ) for _ in range(6)]
        # Three unsent responses fit within the limit.
        assert [call.reset is None for call in unread] == [True] * 3 + [False] * 3
        slow.connection.lose()
        self.assert_released()
