"""``/v3/watch``, which streams one line per revision."""

import json
import socket
import sys

from twisted.internet.interfaces import ISystemHandle
from zope.interface import alsoProvides

from hraftd.common.tuning import Tuning
from hraftd.node.etcd_api.execution import WAIT_SECONDS
from hraftd.node.web.watching.sharing import SentCache
from hraftd.node.web.watching.watcher import ALIVE_SECONDS
from hraftd.node.web.watching.watchers import MAX_WATCHERS, Watchers
from hraftd.server.health import Health
from tests.etcd_api import WithNode, b64, kv
from tests.etcd_api.watches import results
from tests.web.streams import Stream

A, Z = b64("a"), b64("z")


class WatchTests(WithNode):
    def test_all_events_of_a_revision_are_sent_in_one_message(self) -> None:
        stream = self.watch(key=A, range_end=Z)
        many = [{"request_put": kv(f"m{n}", "x" * 1000)} for n in range(100)]
        self.response_to("kv/txn", success=many)
        self.response_to("kv/put", **kv("~"))
        self.response_to("kv/deleterange", key=b64("m1"))
        self.clock.pump([0.0] * 20)
        created, first, second = results(stream)
        assert created["created"]
        assert len(first["events"]) == 100
        [event] = second["events"]
        assert (event["type"], event["kv"]["key"]) == ("DELETE", b64("m1"))
        assert event["kv"]["mod_revision"] == second["header"]["revision"]

    def test_watch_gets_exactly_the_keys_in_its_range(self) -> None:
        keys = ["a", "m", "ma", "n", "z"]
        expected = {
            ("m", ""): ["m"],
            ("m", "n"): ["m", "ma"],
            ("ma", "z"): ["ma", "n"],
            ("m", "\0"): keys[1:],
            ("\0", "\0"): keys,
        }
        streams = [self.watch(key=b64(it), range_end=b64(end)) for it, end in expected]
        self.response_to("kv/txn", success=[{"request_put": kv(it)} for it in keys])
        for stream, watched in zip(streams, expected.values(), strict=True):
            [_, message] = results(stream)
            assert [it["kv"]["key"] for it in message["events"]] == [*map(b64, watched)]

    def test_large_change_of_an_unwatched_key_needs_no_room(self) -> None:
        budget = self.node.site.output_budget
        stream = self.watch(key=A)
        stream.pause()
        self.response_to("kv/put", **kv("ab", "v" * budget.small_bytes))
        self.response_to("kv/put", **kv("a"))
        budget.add(budget.limit)
        stream.resume()
        self.clock.pump([0.0] * 5)
        _, message = results(stream)
        assert [event["kv"]["key"] for event in message["events"]] == [A]

    def test_headers_do_not_announce_that_the_connection_will_close(self) -> None:
        """Otherwise Patroni cannot interrupt its watch, and stays stuck for good."""
        assert "Connection" not in self.watch(key=A).headers

    def test_watch_resumes_from_a_revision_and_applies_filters(self) -> None:
        revision = int(self.ask("kv/put", **kv("a", "1")).json["header"]["revision"])
        self.response_to("kv/put", **kv("a", "2"))
        self.response_to("kv/put", **kv("ab"))
        [_, line] = results(self.watch(key=A, start_revision=revision + 1))
        [event] = line["events"]
        assert event["kv"]["value"] == b64("2")
        removals = self.watch(key=A, start_revision=revision, filters=["NOPUT"])
        assert len(results(removals)) == 1

    def test_each_replay_ends_with_the_revision_that_is_current_then(self) -> None:
        """That holds even if another watch has just been sent the same events."""
        self.patch(SentCache, "poll", lambda *_: None)
        self.node.site._watchers.tuning = Tuning(small_response_bytes=1)
        self.response_to("kv/put", **kv("a"))
        for _ in range(2):
            current = self.ask("kv/put", **kv("z")).json["header"]["revision"]
            [_, message] = results(self.watch(key=A, start_revision=2))
            assert message["header"]["revision"] == current

    def test_progress_notifications_are_sent_only_if_requested(self) -> None:
        silent, notified = self.watch(key=A), self.watch(key=A, progress_notify=True)
        before = silent.transport.value()
        self.clock.advance(ALIVE_SECONDS)
        self.clock.advance(0)
        _, progress = results(notified)
        assert list(progress) == ["header"]
        self.clock.pump([ALIVE_SECONDS, 0] * 20)
        assert silent.transport.value() == before
        assert not silent.transport.disconnecting
        assert not silent.is_aborted

    def test_tcp_keepalive_detects_a_vanished_client(self) -> None:
        body = json.dumps({"create_request": {"key": A}}).encode()
        length = f"Content-Length: {len(body)}"
        stream = Stream(self.node.site, "/v3/watch", length, method="POST")
        with socket.socket() as tcp:
            stream.transport.getHandle = lambda: tcp
            alsoProvides(stream.transport, ISystemHandle)
            stream.channel.dataReceived(body)
            assert tcp.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            if sys.platform == "linux":
                # The first probe is sent after 15 seconds of silence.
                assert tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 15

    def test_silent_watch_ends_when_the_node_is_cut_off(self) -> None:
        stream = self.watch(key=A)
        self.patch(Health, "is_stalled", True)
        self.clock.pump([0.025] * 40)
        assert stream.is_over

    def test_watch_is_refused_only_after_a_wait(self) -> None:
        """Patroni would otherwise read and watch in a tight loop."""
        for cause in (
            (Health, "is_stalled", True),
            (Watchers, "__len__", lambda _: MAX_WATCHERS),
        ):
            patch = self.patch(*cause)
            stream = self.watch(key=A)
            self.clock.advance(WAIT_SECONDS - 1)
            assert not stream.transport.value()
            self.clock.advance(1)
            assert stream.code == 503
            patch.restore()

    def test_waiting_watch_starts_when_the_node_has_a_leader_again(self) -> None:
        patch = self.patch(Health, "is_stalled", True)
        stream, abandoned = self.watch(key=A), self.watch(key=A)
        abandoned.lose()
        patch.restore()
        self.clock.advance(1)
        assert results(stream)[0]["created"]
        assert len(self.node.site._watchers) == 1

    def test_each_http_chunk_contains_exactly_one_watch_message(self) -> None:
        revision = self.ask("kv/put", **kv("a")).json["header"]["revision"]
        for _ in range(2):
            self.response_to("kv/put", **kv("a"))
        stream = self.watch(key=A, startRevision=revision)
        head, _, body = stream.transport.value().partition(b"\r\n\r\n")
        assert b"X-Accel-Buffering: no" in head
        chunks = body.split(b"\r\n")[1::2]
        assert len([json.loads(chunk) for chunk in chunks]) == 4

    def test_watch_from_a_compacted_revision_reports_where_history_starts(self) -> None:
        self.node.store.history.forget()
        self.response_to("kv/put", **kv("a"))
        stream = self.watch(key=A, start_revision=1)
        [_, line] = results(stream)
        assert line["canceled"]
        assert int(line["compact_revision"]) > 1
        assert stream.is_over

    def test_watch_survives_the_loss_of_changes_before_its_start(self) -> None:
        self.response_to("kv/put", **kv("0"))
        start = self.node.gateway.applied_index + 2
        stream = self.watch(key=A, range_end=Z, start_revision=start)
        self.node.store.history._max_changes = 4
        many = [{"request_put": kv(f"m{n}")} for n in range(10)]
        self.response_to("kv/txn", success=many)
        self.node.store.history._max_changes = 100
        self.response_to("kv/put", **kv("a"))
        self.clock.pump([0.0] * 5)
        [_, line] = results(stream)
        assert [event["kv"]["key"] for event in line["events"]] == [A]

    def test_watcher_is_removed_when_the_client_disconnects(self) -> None:
        stream = self.watch(key=A)
        assert len(self.node.site._watchers) == 1
        stream.lose()
        assert len(self.node.site._watchers) == 0
