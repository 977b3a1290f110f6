"""The heartbeats that a watcher gets if it asks for them."""

from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Set
from hraftd.node.web.watching.heartbeats import HEARTBEAT_SECONDS
from hraftd.node.web.watching.watcher import Watcher
from tests.web.watched import Watched
from tests.web.wires import ASK


class HeartbeatTests(Watched):
    def test_heartbeats_are_sent_only_on_request(self) -> None:
        plain, asking = (
            self.watch("/watch?prefix=a"),
            self.watch("/watch?prefix=a", ASK),
        )
        assert "Hraftd-Heartbeat" not in plain.headers
        assert asking.headers["Hraftd-Heartbeat"] == "true"
        assert [event.kind for event in asking.received] == [None, "heartbeat"]
        for value in "123":
            index = self.put(b=value)
            self.settle(HEARTBEAT_SECONDS)
            assert (asking.received[-1].kind, asking.place) == ("heartbeat", index)
        assert [event.kind for event in plain.received] == [None]

    def test_heartbeat_never_reports_the_index_of_an_unsent_event(self) -> None:
        stream = self.watch("/watch", ASK)
        before, server = stream.place, self.node.server
        index = server.status().last_applied + 1
        # As if it had been applied in the same iteration of the reactor.
        self.node.store.apply(index, encode_command(Set((("a", "1"),))))
        server._parts.committed.last_applied = index
        [watcher] = self.watchers._all
        self.watchers.find_changes()
        watcher.send_heartbeat(0.0)
        assert (stream.received[-1].kind, stream.place) == ("heartbeat", before)
        self.settle()
        assert [event.kind for event in stream.received[-2:]] == ["set", "heartbeat"]
        assert stream.place == index

    def test_heartbeat_follows_a_backlog_whose_end_fills_the_send_buffer(self) -> None:
        before = self.put(a="1")
        index = self.put(a="2")
        send_changes = Watcher._send_changes

        def fill_buffer(watcher: Watcher, position: int) -> bool:
            has_more = send_changes(watcher, position)
            watcher.pauseProducing()
            return has_more

        self.patch(Watcher, "_send_changes", fill_buffer)
        stream = self.watch(f"/watch?after={before}", ASK)
        assert stream.received[-1].kind == "set"
        [watcher] = self.watchers._all
        watcher.resumeProducing()
        self.settle(HEARTBEAT_SECONDS / 10)
        assert (stream.received[-1].kind, stream.place) == ("heartbeat", index)

    def test_watchers_share_one_timer_that_ends_with_the_last_of_them(self) -> None:
        streams = [self.watch(f"/watch?prefix={n}", ASK) for n in range(5)]
        assert len(self.heartbeat_timers()) == 1
        streams.pop().lose()
        self.settle(HEARTBEAT_SECONDS)
        self.watchers.stop()
        assert not self.heartbeat_timers()

    def heartbeat_timers(self) -> list:
        calls = self.clock.getDelayedCalls()
        return [call for call in calls if "_send_due" in repr(call.func)]
