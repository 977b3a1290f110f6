"""``GET /watch``: the events that clients receive, even if they read slowly."""

import gc
from typing import TYPE_CHECKING
from weakref import ref

import pytest
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraftd.node.gateway.availability import CUT_OFF_SECONDS
from hraftd.node.gateway.limits import Limits
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Set, Timestamped
from hraftd.node.web.watching.watcher import ALIVE_SECONDS, STALLED_TIMES
from hraftd.raft.configuration import Configuration
from tests.tools.site_cluster import SiteCluster
from tests.tools.sites import build_site
from tests.tools.timers import assert_quiet
from tests.web import LEADER, OTHER, OneNode, ScriptedServer
from tests.web.streams import Event, Stream
from tests.web.watched import Watched

if TYPE_CHECKING:
    from collections.abc import Callable


class EventTests(Watched):
    def test_sets_and_deletes_are_streamed_with_their_index(self) -> None:
        stream = self.watch()
        assert stream.code == 200
        assert stream.headers["Content-Type"] == "text/event-stream"
        assert stream.headers["Cache-Control"] == "no-store"
        assert stream.headers["X-Accel-Buffering"] == "no"
        assert "Content-Length" not in stream.headers
        begin = self.node.server.status().last_applied
        assert stream.received == [Event(None, begin, None)]
        index = self.put(a='é\n"\r\u2028')
        self.put(a="2")
        self.ask("DELETE", "/key/a")
        self.ask("DELETE", "/key/a")
        self.settle()
        assert stream.events == [
            Event("set", index, {"key": "a", "value": 'é\n"\r\u2028', "index": index}),
            Event("set", index + 1, {"key": "a", "value": "2", "index": index + 1}),
            Event("delete", index + 2, {"key": "a", "value": None, "index": index + 2}),
        ]

    def test_event_names_the_mark_of_an_ephemeral_key(self) -> None:
        stream = self.watch()
        self.ask("PUT", "/key/a?ttl=60", b"me", {"Hraftd-Ephemeral": "lock"})
        self.put(a="data")
        self.transact({"delete": "a"})
        marks = [event.data.get("ephemeral", "none") for event in stream.events]
        assert marks == ["lock", "none", "none"]

    def test_key_expiry_is_streamed_as_an_event(self) -> None:
        stream = self.watch("/watch?prefix=a")
        store = self.node.store
        store.apply(100, encode_command(Timestamped(1000, Set((("a", "1"),), 500))))
        store.apply(101, encode_command(Timestamped(1200, None)))
        self.settle()
        assert stream.changes == [("set", "a", "1")]
        store.apply(102, encode_command(Timestamped(1600, None)))
        self.settle()
        assert stream.events[1:] == [
            Event("expire", 102, {"key": "a", "value": None, "index": 102})
        ]

    def test_prefix_parameter_limits_events_to_matching_keys(self) -> None:
        some, every = self.watch("/watch?prefix=a%2F"), self.watch("/watch?prefix=")
        self.put(**{"a": "1", "a/": "2", "a/x": "3", "b/a/": "4"})
        assert some.changes == [("set", "a/", "2"), ("set", "a/x", "3")]
        assert len(every.changes) == 4

    def test_events_of_one_entry_are_ordered_and_only_the_last_has_an_id(self) -> None:
        stream = self.watch("/watch?prefix=a")
        index = self.transact(
            {"set": "a1", "value": "1"},
            {"set": "b1", "value": "1"},
            {"set": "a2", "value": "1"},
            {"set": "b2", "value": "1"},
        )
        assert [event.id for event in stream.events] == [None, index]
        index = self.transact({"delete": "a2"}, {"delete": "b2"}, {"delete": "a1"})
        assert [event.id for event in stream.events[2:]] == [None, index]
        assert stream.changes[2:] == [("delete", "a2", None), ("delete", "a1", None)]


class ResumeTests(Watched):
    def test_after_parameter_replays_past_changes_and_then_streams_new_ones(
        self,
    ) -> None:
        index = self.put(a="1")
        self.put(a="2")
        self.put(b="x")
        for after, expected in ((0, "123"), (index, "23"), (index + 1, "3")):
            stream = self.watch(f"/watch?prefix=a&after={after}")
            assert stream.received[0] == Event(None, after, None)
            assert stream.changes == [("set", "a", v) for v in expected if v < "3"]
            self.node.store.apply(
                self.node.server.status().last_applied,
                encode_command(Set((("c", "x"),))),
            )
            stream.lose()
        stream = self.watch(f"/watch?prefix=a&after={index}")
        self.put(a="3")
        assert stream.changes == [("set", "a", "2"), ("set", "a", "3")]

    def test_last_event_id_header_overrides_the_after_parameter(self) -> None:
        """A client that reconnects sends both."""
        index = self.put(a="1")
        self.put(a="2")
        stream = self.watch("/watch?after=0", f"Last-Event-ID: {index}")
        assert stream.changes == [("set", "a", "2")]
        assert self.watch("/watch", "Last-Event-ID: 0").changes[0] == ("set", "a", "1")

    def test_watch_resumes_without_a_gap_wherever_it_was_interrupted(self) -> None:
        stream = self.watch("/watch?prefix=a")
        for number in range(5):
            self.put(**{f"a{number}": "x", "b": "y", f"a{number + 1}": "z"})
        for count in range(len(stream.received) + 1):
            seen = stream.received[:count]
            places = [event.id for event in seen if event.id is not None]
            again = self.watch(f"/watch?prefix=a&after={places[-1] if places else 0}")
            whole = [event for event in seen if event.kind is not None]
            while whole and whole[-1].id is None:
                whole.pop()
            assert whole + again.events == stream.events

    def test_watch_from_a_future_index_or_another_clusters_index_gets_410(self) -> None:
        """
        An index is foreign if this cluster has not reached it yet, or if the client
        names a different cluster.
        """
        index = self.put(a="1")
        name = "Hraftd-Cluster"
        own = self.watch("/watch").headers[name]
        assert own == self.node.server.cluster_id
        for path, *headers in (
            (f"/watch?after={index + 2}", f"{name}: {own}"),
            ("/watch?after=0", f"{name}: other"),
            ("/watch", f"{name}: \xff", f"Last-Event-ID: {index}"),
        ):
            stream = self.watch(path, *headers)
            self.settle()
            assert stream.code == 410
            assert stream.json["first"] <= index
        resumed = self.watch("/watch?after=0", f"{name}: {own}")
        assert resumed.changes == [("set", "a", "1")]

    @pytest.mark.medium
    def test_watcher_far_behind_receives_every_event(self) -> None:
        for index in range(100, 3100):
            self.node.store.apply(index, encode_command(Set((("a", "x" * 100),))))
        for path in ("/watch?after=0", "/watch?after=0&prefix=a"):
            stream = self.watch(path)
            self.settle()
            assert [event.id for event in stream.events] == list(range(100, 3100))

    def test_watch_started_right_after_a_restore_misses_nothing(self) -> None:
        """The watch begins between the restore and the server's next turn."""
        self.node.store.apply(100, encode_command(Set((("a", "1"),))))
        self.node.server._parts.committed.last_applied = 100
        other = self.watch("/watch?prefix=b")
        self.history.forget()
        self.node.server._parts.committed.last_applied = 110
        self.node.store.apply(111, encode_command(Set((("a", "2"),))))
        self.node.server._parts.committed.last_applied = 111
        stream = self.watch("/watch?prefix=a&after=110")
        assert stream.changes == [("set", "a", "2")]
        assert other.events[-1].data["first"] == 111

    def test_write_that_is_pipelined_behind_a_watch_does_not_run_when_it_ends(
        self,
    ) -> None:
        """The node closes the connection, so the write would get no response."""
        stream = self.watch()
        stream.channel.dataReceived(
            b"PUT /key/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n1"
        )
        [watcher] = self.watchers._all
        watcher.end()
        self.settle(0.1)
        self.settle(0.1)
        assert stream.is_over
        assert self.node.store.get("a") is None

    def test_compacted_index_returns_410_with_the_first_available_index(self) -> None:
        self.history._max_changes = 16
        for number in range(40):
            last = self.put(a=str(number))
        first = self.history.complete_after(last) + 1
        assert 10 < last - first < 20
        for path in ("/watch?after=0", f"/watch?after={first - 2}"):
            for method in ("GET", "HEAD"):
                stream = self.watch(path, method=method)
                assert stream.code == 410
            stream = self.watch(path)
            assert stream.json == {
                "error": "changes after that index are no longer available; list the "
                "keys again",
                "code": "compacted",
                "first": first,
            }
            assert not stream.transport.disconnecting
        stream = self.watch(f"/watch?after={first - 1}")
        assert [event.id for event in stream.events] == list(range(first, last + 1))
        assert len(self.watchers) == 1

    def test_restoring_a_backup_ends_all_watches(self) -> None:
        """Clients have to list the keys again."""
        self.put(a="1")
        download = self.browser.start("GET", "/backup")
        self.browser.network.settle(*[0.025] * 20)
        backup = self.successResultOf(download)
        stream = self.watch()
        place = self.put(a="2")
        restored = self.browser.start("POST", "/restore", backup.body)
        self.browser.network.settle(*[0.025] * 20)
        index = self.successResultOf(restored).json["index"]
        last = stream.events[-1]
        assert (last.kind, last.data["first"]) == ("compacted", index + 1)
        assert last.data["code"] == "compacted"
        assert stream.is_over
        assert self.watch(f"/watch?after={place}").code == 410
        again = self.watch(f"/watch?after={index}")
        self.put(a="3")
        assert again.changes == [("set", "a", "3")]


class RefusedTests(Watched):
    limits = Limits(max_key_bytes=10)

    def test_invalid_watch_parameters_are_refused(self) -> None:
        for path, headers in [
            ("/watch?after=", ()),
            ("/watch?after=-1", ()),
            ("/watch?after=1.5", ()),
            ("/watch?after=x", ()),
            ("/watch?after=%D9%A1", ()),
            ("/watch?after=" + "9" * 19, ()),
            ("/watch?after=1&after=2", ()),
            ("/watch?prefix=a&prefix=b", ()),
            ("/watch?prefix=%FF", ()),
            ("/watch?prefix=" + "a" * 11, ()),
            ("/watch?level=strong", ()),
            ("/watch", ("Last-Event-ID: x",)),
            ("/watch", ("Last-Event-ID: \xff",)),
            ("/watch", ("Last-Event-ID:",)),
            ("/watch", ("Last-Event-ID: 1", "Last-Event-ID: 1")),
            ("/watch?after=x", ("Last-Event-ID: 1",)),
        ]:
            stream = self.watch(path, *headers)
            assert stream.code == 400, path
            assert isinstance(stream.json["error"], str)
        assert len(self.watchers) == 0
        assert self.watch("/watch?prefix=" + "a" * 10).code == 200

    def test_head_request_returns_the_headers_without_starting_a_stream(self) -> None:
        stream = self.watch("/watch?after=0", method="HEAD")
        assert stream.code == 200
        assert stream.headers["Content-Type"] == "text/event-stream"
        assert stream.transport.value().endswith(b"\r\n\r\n")
        assert self.watch("/watch?after=x", method="HEAD").code == 400
        for method in ("POST", "PUT", "DELETE", "PATCH"):
            stream = self.watch("/watch", "Content-Length: 0", method=method)
            assert stream.code == 405
            assert stream.headers["Allow"] == "GET, HEAD"
        assert self.watch("/watch/").code == 404
        assert self.watch("/watch/a").code == 404
        assert len(self.watchers) == 0

    def test_watch_beyond_the_watcher_limit_gets_503(self) -> None:
        self.watchers.max_watchers = 3
        streams = [self.watch() for _ in range(3)]
        refused = self.watch()
        assert (refused.code, refused.headers["Retry-After"]) == (503, "1")
        streams[0].lose()
        assert self.watch().code == 200


class SlowTests(Watched):
    def test_paused_client_receives_everything_once_it_resumes(self) -> None:
        slow, quick = self.watch(), self.watch()
        slow.pause()
        for number in range(10):
            self.put(a=str(number))
        # It is sent nothing even when the others are sent the current index.
        self.settle(ALIVE_SECONDS)
        assert len(slow.received) == 1
        assert len(quick.events) == 10
        slow.resume()
        self.settle()
        assert slow.events == quick.events

    @pytest.mark.medium
    def test_stream_pauses_if_replaying_past_events_fills_the_send_buffer(self) -> None:
        for number in range(100):
            self.put(a="x" * 10_000, b=str(number))
        stream = self.watch()
        stream.lose()
        stream = Stream(self.node.site, "/watch?after=0")
        written = self.pause_when_written(stream)
        self.settle()
        assert len(written) == 1
        assert 0 < len(stream.events) < 20
        for _ in range(100):
            stream.resume()
            self.settle()
        assert len(stream.events) == 200
        assert len(written) > 10

    def pause_when_written(self, stream: Stream) -> list[int]:
        """Make a transport report that it is full after every write."""
        written: list[int] = []
        transport = stream.transport

        def write(data: bytes) -> None:
            transport.io.write(data)
            written.append(len(data))
            stream.pause()

        transport.write = write
        return written

    def test_slow_client_uses_no_memory_beyond_the_shared_history(self) -> None:
        slow = self.watch()
        slow.pause()
        before = len(slow.transport.value())
        for _ in range(50):
            self.put(a="x" * 10_000)
        assert len(slow.transport.value()) == before
        assert len(self.watchers._queue) == 0

    def test_watcher_that_falls_behind_the_history_is_notified_and_disconnected(
        self,
    ) -> None:
        self.history._max_changes, self.history._max_backlog_bytes = 16, 1000
        resumed, silent, behind = (self.watch() for _ in range(3))
        for stream in (resumed, silent):
            stream.pause()
        self.put(a="x")
        behind.pause()
        for number in range(40):
            self.put(a=str(number))
        first = self.history.complete_after(0) + 1
        resumed.resume()
        behind.resume()
        self.settle()
        assert behind.events[0].change == ("set", "a", "x")
        for stream in (resumed, behind):
            last = stream.events[-1]
            assert (last.kind, last.id, last.data["first"]) == (
                "compacted",
                None,
                first,
            )
            assert stream.is_over
        assert silent.events == []
        self.settle(ALIVE_SECONDS)
        assert silent.events[-1].kind == "compacted"
        assert silent.is_over
        # The client may not read that event either.
        self.settle(20.0)
        assert silent.is_aborted
        assert len(self.watchers) == 0
        assert self.dropped() == {"compacted": 3, "stalled": 0}

    def test_watch_stays_open_if_only_unwatched_changes_were_compacted(self) -> None:
        self.history._max_changes = 16
        stream = self.watch("/watch?prefix=a")
        self.put(a="1")
        for number in range(40):
            self.put(b=str(number))
        self.put(a="2")
        assert stream.changes == [("set", "a", "1"), ("set", "a", "2")]

    def test_client_that_never_reads_is_dropped(self) -> None:
        stalled, slow, reading = (self.watch() for _ in range(3))
        for _ in range(STALLED_TIMES - 1):
            stalled.pause()
            slow.pause()
            self.settle(ALIVE_SECONDS)
            slow.resume()
            assert len(self.watchers) == 3
        slow.pause()
        self.settle(ALIVE_SECONDS)
        assert len(self.watchers) == 2
        assert stalled.transport.disconnecting
        self.settle(20.0)
        assert stalled.is_aborted
        assert self.dropped() == {"compacted": 0, "stalled": 1}
        slow.resume()
        self.put(a="1")
        assert len(slow.events) == len(reading.events) == 1

    def test_serving_many_watchers_yields_to_the_reactor(self) -> None:
        turns: list[Callable[[], object]] = []

        class Passing(Clock):
            def seconds(self) -> float:
                self.rightNow += 0.001
                return self.rightNow

            def callLater(self, delay: float, turn: Callable[[], object]) -> object:
                assert delay == 0
                turns.append(turn)
                return turn

        streams = [self.watch() for _ in range(10)]
        self.watchers._clock = Passing()
        self.node.store.apply(100, encode_command(Set((("a", "1"),))))
        told = []
        while turns:
            turns.pop()()
            assert len(turns) <= 1
            told.append(sum(len(stream.events) for stream in streams))
        assert told == [2, 4, 6, 8, 10]


class KeepaliveTests(Watched):
    def test_watch_keepalive_sends_the_current_index_every_15_seconds(self) -> None:
        stream = self.watch("/watch?prefix=a")
        index = self.put(b="1")
        assert stream.place < index
        self.settle(ALIVE_SECONDS)
        assert stream.received[-1] == Event(None, index, None)
        index = self.put(b="2")
        self.settle(ALIVE_SECONDS)
        assert stream.received[-1] == Event(None, index, None)
        assert len(stream.received) == 3

    def test_shorter_interval_leaves_a_slow_client_as_much_time(self) -> None:
        self.watchers.alive_seconds = 1
        stream = self.watch()
        [watcher] = self.watchers._all
        watcher.pauseProducing()
        self.clock.pump([1] * int(STALLED_TIMES * ALIVE_SECONDS - 1))
        assert len(self.watchers) == 1
        self.clock.advance(1)
        assert (len(self.watchers), stream.code) == (0, 200)

    def test_keepalive_never_reports_the_index_of_an_unsent_event(self) -> None:
        stream = self.watch()
        self.clock.advance(ALIVE_SECONDS - 0.001)
        self.settle()
        server = self.node.server
        index = server.status().last_applied + 1
        # As if it had been applied in the same iteration of the reactor.
        self.node.store.apply(index, encode_command(Set((("a", "1"),))))
        server._parts.committed.last_applied = index
        self.watchers._check_all()
        self.settle()
        assert [event.kind for event in stream.received] == [None, "set"]

    def test_all_watchers_share_one_keepalive_timer(self) -> None:
        def timers() -> int:
            return sum(
                call.func == self.watchers._check_all
                for call in self.clock.getDelayedCalls()
            )

        assert timers() == 0
        streams = [self.watch(f"/watch?prefix={n}") for n in range(5)]
        assert timers() == 1
        for stream in streams:
            stream.lose()
        assert timers() == 0

    def test_disconnected_watcher_is_freed(self) -> None:
        left = []
        for paused in (False, True):
            stream = self.watch("/watch?prefix=a")
            self.put(a="1")
            if paused:
                stream.pause()
                self.put(a="2")
            [watcher] = self.watchers._all
            left += [ref(watcher.over), ref(watcher.request), ref(stream.channel)]
            del watcher
            stream.lose()
            self.put(a="3")
            assert len(self.watchers) == 0
            assert self.history.prefixes.lengths == []
            del stream
        gc.collect()
        assert [one() for one in left] == [None] * 6
        assert self.flushLoggedErrors() == []

    def test_disconnect_removes_the_watcher_even_if_stop_producing_is_not_called(
        self,
    ) -> None:
        stream = self.watch()
        stream.channel._requestProducer = None
        stream.lose()
        assert len(self.watchers) == 0

    def test_watcher_that_disconnects_with_events_queued_is_sent_nothing(self) -> None:
        stream = self.watch()
        self.node.store.apply(100, encode_command(Set((("a", "1"),))))
        self.watchers.find_changes()
        stream.lose()
        self.history.forget()
        self.settle()
        assert stream.events == []

    def test_stopping_node_ends_all_watches_cleanly_and_accepts_no_more(self) -> None:
        streams = [self.watch() for _ in range(3)]
        streams[0].pause()
        other = Stream(self.node.site, "/status")
        self.node.store.apply(100, encode_command(Set((("a", "1"),))))
        closed = self.node.site.disconnect()
        for stream in streams:
            assert stream.is_over
            stream.lose()
        assert len(self.watchers) == 0
        other.lose()
        self.successResultOf(closed)
        self.node.server.stopService()
        assert_quiet(self.clock)

    def test_new_watch_gets_503_after_the_node_stops(self) -> None:
        self.watchers.stop()
        stream = self.watch()
        assert (stream.code, stream.headers["Retry-After"]) == (503, "1")


class NoMemberTests(SynchronousTestCase):
    def test_removed_node_ends_its_watches_and_refuses_new_ones(self) -> None:
        clock = Clock()
        node = OneNode(clock)
        server = ScriptedServer()
        site = build_site(node.gateway, server, clock)
        stream = Stream(site)
        assert stream.code == 200
        server.configuration = Configuration((LEADER, OTHER))
        refused = Stream(site)
        assert refused.code == 503
        assert "not a member" in refused.json["error"]
        assert not stream.is_over
        clock.advance(ALIVE_SECONDS)
        assert stream.is_over


class CutOffTests(SynchronousTestCase):
    def setUp(self) -> None:
        cluster = SiteCluster()
        self.group, self.clock = cluster.group, cluster.group.clock
        self.site = cluster.network.sites["c:11000"]

    def lose_leader(self, seconds: float) -> None:
        self.group.cut("c")
        self.group.until(lambda: not self.group.servers["c"].health.has_leader)
        self.clock.advance(seconds)

    def find_leader(self) -> None:
        self.group.heal()
        self.group.until(lambda: self.group.servers["c"].health.has_leader)

    @pytest.mark.medium
    def test_elections_do_not_end_a_stream(self) -> None:
        stream = Stream(self.site)
        for _ in range(2):
            self.lose_leader(CUT_OFF_SECONDS - 4)
            self.find_leader()
        assert not stream.is_over
        self.lose_leader(CUT_OFF_SECONDS + 1)
        assert stream.is_over

    @pytest.mark.medium
    def test_watches_are_refused_or_closed_during_a_long_leader_outage(self) -> None:
        """That holds even if nobody was watching when the outage began."""
        self.lose_leader(CUT_OFF_SECONDS + 1)
        assert Stream(self.site).code == 503
        resumed = Stream(self.site, "/watch?after=6")
        self.clock.advance(0)
        assert (resumed.code, resumed.is_over) == (200, True)
        self.find_leader()
        stream = Stream(self.site)
        self.clock.advance(ALIVE_SECONDS + 1)
        assert (stream.code, stream.is_over) == (200, False)

    @pytest.mark.medium
    def test_new_site_knows_at_once_that_its_node_is_cut_off(self) -> None:
        self.lose_leader(CUT_OFF_SECONDS + 1)
        gateway, server = OneNode(Clock()).gateway, self.group.servers["c"]
        site = build_site(gateway, server, self.clock)
        resumed = Stream(site, f"/watch?after={server.last_applied}")
        self.clock.advance(0)
        assert (resumed.code, resumed.is_over) == (200, True)

    @pytest.mark.medium
    def test_etcd_watch_is_refused_on_an_isolated_node(self) -> None:
        cluster = SiteCluster()
        cluster.group.cut("c")
        cluster.group.clock.advance(CUT_OFF_SECONDS + 2)
        body = b'{"create_request": {"key": "YQ=="}}'
        answer = cluster.ask("c", "POST", "/v3/watch", body)
        assert answer.code == 503
        assert b"has had no leader" in answer.body


class ClusterTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = SiteCluster()
        self.group = self.cluster.group

    def watch(self, name: str, path: str = "/watch", *headers: str) -> Stream:
        return Stream(self.cluster.network.sites[f"{name}:11000"], path, *headers)

    def put(self, key: str, value: str, name: str = "a") -> int:
        answer = self.cluster.ask(name, "PUT", f"/key/{key}", value.encode())
        assert answer.code == 200
        return answer.json["index"]

    @pytest.mark.medium
    def test_follower_with_a_hung_disk_closes_and_refuses_watches(self) -> None:
        stream = self.watch("c")
        self.group.disk("c").hold()
        for second in range(7):
            assert second > 4 or not stream.is_over
            self.put("a", str(second))
            self.group.ticks(40)
        assert stream.is_over
        assert self.watch("c").code == 503
        assert self.cluster.ask("c", "GET", "/key/a?freshness=1s").code == 503
        refused = self.cluster.ask("c", "GET", "/key/a?level=linearizable")
        assert refused.json["error"] == "this node's disk is hung; try another node"
        self.group.disk("c").release()
        self.group.ticks(40)
        assert self.watch("c").code == 200
        assert self.cluster.ask("c", "GET", "/key/a?freshness=5s").code == 200

    def test_all_nodes_send_the_same_events(self) -> None:
        """A client can therefore switch to another node."""
        streams = {name: self.watch(name, "/watch?after=0") for name in "abc"}
        for number in range(5):
            self.put("a", str(number))
            self.cluster.ask("a", "DELETE", "/key/a")
        self.group.ticks(8)
        assert len(streams["a"].events) == 10
        assert streams["a"].events == streams["b"].events == streams["c"].events
        place = streams["b"].events[4].id
        again = self.watch("c", "/watch", f"Last-Event-ID: {place}")
        self.group.turn()
        assert again.events == streams["a"].events[5:]

    def test_watch_from_before_the_snapshot_gets_410_after_a_restart(self) -> None:
        """An index before the snapshot gets a 410, but the snapshot's own is valid."""
        self.put("a", "1")
        index = self.put("a", "2")
        self.cluster.snapshot("b")
        self.cluster.restart("b")
        self.cluster.ask("a", "DELETE", "/key/none")
        self.group.ticks(8)
        assert self.group.servers["b"].status().last_applied > index
        refused = self.watch("b", f"/watch?after={index - 1}")
        assert (refused.code, refused.json["first"]) == (410, index + 1)
        stream = self.watch("b", f"/watch?after={index}")
        self.group.ticks(8)
        self.put("a", "3")
        assert stream.changes == [("set", "a", "3")]
        assert self.watch("b", f"/watch?after={index - 1}").code == 410

    @pytest.mark.medium
    def test_installing_a_snapshot_ends_watches_that_would_miss_changes(self) -> None:
        streams = [self.watch("c"), self.watch("c", "/watch?prefix=b")]
        streams[1].pause()
        place = self.put("a", "0")
        assert streams[0].place == place
        self.group.cut("c")
        for number in range(20):
            index = self.put("a", str(number))
        assert index == place + 20
        self.cluster.snapshot("a")
        self.group.heal()
        self.group.until(lambda: self.group.servers["c"].status().last_applied >= index)
        self.group.turn()
        for stream in streams:
            last = stream.events[-1]
            assert (last.kind, last.data["first"]) == ("compacted", index + 1)
            assert stream.is_over
        assert streams[0].place == place
        refused = self.watch("c", "/watch", f"Last-Event-ID: {place}")
        assert (refused.code, refused.json["first"]) == (410, index + 1)
        again = self.watch("c", f"/watch?after={index}")
        leader = self.group.leader().server_id
        later = [self.put("a", str(number), leader) for number in range(3)]
        self.group.ticks(8)
        assert [event.id for event in again.events] == later


class ErasureTests(Watched):
    def erase(self) -> int:
        index = self.ask("DELETE", "/history?prefix=a").json["index"]
        self.settle()
        return index

    def test_watch_can_start_only_after_the_erasure_of_its_keys(self) -> None:
        self.put(a="secret")
        erased = self.erase()
        refused = self.watch(f"/watch?prefix=a&after={erased - 1}")
        assert (refused.code, refused.json["first"]) == (410, erased + 1)
        assert self.watch(f"/watch?prefix=a&after={erased}").code == 200

    def test_erasure_ends_only_the_watches_that_have_yet_to_send_its_keys(self) -> None:
        current, slow = self.watch("/watch?prefix=a"), self.watch("/watch?prefix=a")
        slow.pause()
        self.put(a="secret")
        erased = self.erase()
        slow.resume()
        self.settle()
        assert slow.is_over
        assert [(it.kind, it.data["first"]) for it in slow.events] == [
            ("compacted", erased + 1)
        ]
        assert self.dropped()["compacted"] == 1
        self.put(a="later")
        self.erase()
        self.settle(self.watchers.alive_seconds)
        assert not current.is_over
        assert [it[2] for it in current.changes] == ["secret", "later"]
