"""Backups over HTTP, and restoring them into the same or another cluster."""

from random import Random
from typing import TYPE_CHECKING

import pytest
from twisted.internet.error import ConnectionLost
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from hraftd.common.backup_format import BackupReader
from hraftd.node.gateway.backups.streaming import RestoreUpload
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Delete, Set
from hraftd.node.web.routes.backups import STALLED_SECONDS
from tests.tools.site_cluster import SiteCluster
from tests.web import OneNode, connect, received

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.medium

#: Random data, so it does not compress; the backup needs several 256 KiB chunks.
VALUE = Random(1).randbytes(150_000).hex()


def filled() -> SiteCluster:
    """Return a cluster whose backup has more than one chunk."""
    cluster = SiteCluster()
    for key in "abc":
        assert cluster.ask("a", "PUT", f"/key/{key}", VALUE.encode()).code == 200
    cluster.ask("a", "PUT", "/key/brief?ttl=30", b"x")
    return cluster


def values(cluster: SiteCluster, name: str) -> dict[str, str]:
    return {
        key: found.value
        for key, found in cluster.group.stores[name].page("", None, 99).items
    }


class BackupTests(SynchronousTestCase):
    def test_every_node_serves_a_complete_backup(self) -> None:
        cluster = filled()
        for name in "abc":
            # The leader's clock adds an entry now and then, because a key has a TTL.
            before = cluster.group.servers[name].last_applied
            answer = cluster.ask(name, "GET", "/backup")
            assert answer.code == 200
            assert answer.headers["Content-Type"] == "application/octet-stream"
            reader = BackupReader()
            pieces = reader.feed(answer.body)
            reader.end()
            assert len(pieces) > 1
            status = cluster.group.servers[name].status()
            header = reader.header
            assert before <= header.index <= status.last_applied
            assert header.term == status.term
            assert header.cluster == status.cluster_id
            expected = f'attachment; filename="hraftd-{header.index}.backup"'
            assert answer.headers["Content-Disposition"] == expected

    def test_backup_honours_the_read_level(self) -> None:
        cluster = filled()
        cluster.group.cut(*"bc")
        assert cluster.ask("c", "GET", "/backup").code == 200
        answer = cluster.ask("c", "GET", "/backup?level=linearizable")
        assert answer.code == 503
        assert cluster.ask("c", "GET", "/backup?level=best").code == 400
        assert cluster.ask("c", "GET", "/backup?of=all").code == 400

    def test_backup_includes_writes_made_while_a_snapshot_is_being_taken(self) -> None:
        cluster = filled()
        disk = cluster.group.disk("a")
        disk.hold("snapshot")
        taken = cluster.start("a", "POST", "/snapshot")
        assert cluster.ask("a", "PUT", "/key/late", b"1").code == 200
        answer = cluster.start("a", "GET", "/backup")
        disk.release()
        before = cluster.wait(taken).json["index"]
        reader = BackupReader()
        reader.feed(cluster.wait(answer).body)
        reader.end()
        assert reader.header.index == before + 1


class SlowClientTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.node = OneNode(self.clock)
        for key in "abcdef":
            written = self.node.server.propose(encode_command(Set(((key, VALUE),))))
            self.until(lambda written=written: written.called)
        self.channel, self.transport = connect(self.node.site)
        self.channel.dataReceived(b"GET /backup HTTP/1.1\r\nHost: x\r\n\r\n")
        self.channel.pauseProducing()
        self.clock.pump([0.025] * 20)

    def until(self, done: Callable[[], bool]) -> None:
        for _ in range(400):
            if done():
                return
            self.clock.advance(0.025)
        raise AssertionError("nothing has come of it")

    def received(self) -> int:
        return len(self.transport.value())

    def test_backup_download_pauses_while_the_client_is_not_reading(self) -> None:
        whole = 6 * len(VALUE)
        before = self.received()
        assert before < whole / 2
        self.clock.pump([0.025] * 40)
        assert self.received() == before
        for _ in range(10):
            self.channel.resumeProducing()
            self.channel.pauseProducing()
            self.clock.pump([0.025] * 4)
        self.channel.resumeProducing()
        self.until(lambda: not self.channel.requests)
        head, _, body = self.transport.value().partition(b"\r\n\r\n")
        assert len(body) > whole
        # Behind some proxies, only the length reveals a truncated download.
        assert b"Content-Length: %d" % len(body) in head.split(b"\r\n")
        assert not self.transport.disconnecting

    def test_stalled_client_is_disconnected(self) -> None:
        """The snapshot can then be deleted."""
        self.clock.advance(STALLED_SECONDS - 1.5)
        assert not self.transport.disconnecting
        self.clock.advance(1.5)
        assert self.transport.disconnecting

    def test_snapshot_is_not_replaced_during_a_download(self) -> None:
        self.node.server.propose(encode_command(Delete("a")))
        self.clock.pump([0.025] * 4)
        refused = self.node.server.take_snapshot()
        self.failureResultOf(refused)
        self.channel.connectionLost(RuntimeError())
        taken = self.node.server.take_snapshot()
        self.until(lambda: taken.called)
        assert self.successResultOf(taken).last_index > 0


class RestoreTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.backup = filled().ask("a", "GET", "/backup").body
        self.cluster = SiteCluster()
        self.cluster.ask("a", "PUT", "/key/other", b"1")

    def restored(self, name: str) -> bool:
        return values(self.cluster, name) == {
            **dict.fromkeys("abc", VALUE),
            "brief": "x",
        }

    def test_restore_replaces_the_state_on_every_node(self) -> None:
        """All nodes hold exactly the keys of the backup, with the same index."""
        answer = self.cluster.ask("a", "POST", "/restore", self.backup)
        assert (answer.code, answer.json["keys"]) == (200, 4)
        index = self.cluster.ask("a", "GET", "/key").json["index"]
        assert answer.json["index"] == index
        for name in "abc":
            assert self.restored(name)
        self.cluster.catch_up()
        # Keys that had a TTL in the source cluster expire in this one too.
        self.cluster.group.ticks(10)
        assert self.cluster.group.stores["b"].deadlines == 1

    def test_follower_refuses_redirects_or_forwards_a_restore_as_requested(
        self,
    ) -> None:
        answer = self.cluster.ask("b", "POST", "/restore", self.backup)
        assert (answer.code, answer.json["leader"]["id"]) == (421, "a")
        answer = self.cluster.ask("b", "POST", "/restore?redirect", self.backup)
        assert answer.headers["Location"] == "http://a:11000/restore?redirect"
        assert values(self.cluster, "b") == {"other": "1"}
        answer = self.cluster.ask("b", "POST", "/restore?forward", self.backup)
        assert answer.code == 200
        assert self.restored("c")

    def test_forwarded_restore_survives_a_leader_change(self) -> None:
        put, numbers = RestoreUpload.put, []

        async def put_and_cut_off(
            restoring: RestoreUpload, piece: bytes, user
        ) -> object:
            numbers.append(len(piece))
            if len(numbers) == 2:
                self.cluster.group.cut("a")
            return await put(restoring, piece, user)

        self.patch(RestoreUpload, "put", put_and_cut_off)
        answer = self.cluster.start("b", "POST", "/restore?forward", self.backup)
        assert not answer.called
        assert self.cluster.wait(answer).code == 200
        assert len(numbers) > 3
        assert self.restored("b")
        assert self.restored("c")

    def test_damaged_backup_is_rejected_and_changes_nothing(self) -> None:
        """The error says what is damaged."""
        middle = len(self.backup) // 2
        damaged = bytearray(self.backup)
        damaged[middle] ^= 1
        for body, code, sentence in (
            (bytes(damaged), 400, "digest does not match"),
            (self.backup[:middle], 400, "the backup is truncated"),
            (self.backup + b"x", 400, "extra data after the end"),
            (b"", 400, "the backup is truncated"),
            (b'{"foo": "bar"}', 400, "not a backup"),
        ):
            answer = self.cluster.ask("a", "POST", "/restore", body)
            assert answer.code == code, answer
            assert sentence in answer.json["error"]
        answer = self.cluster.ask("a", "POST", "/restore?from=disk", self.backup)
        assert answer.code == 400
        for name in "abc":
            assert values(self.cluster, name) == {"other": "1"}

    def test_read_pipelined_after_a_restore_sees_the_restored_data(self) -> None:
        clock = Clock()
        channel, transport = connect(OneNode(clock).site)
        head = b"POST /restore HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n"
        read = b"GET /key/a HTTP/1.1\r\nHost: x\r\n\r\n"
        channel.dataReceived(head % len(self.backup) + self.backup + read)
        # The body is complete, so the node reads on, to notice if the client leaves.
        assert transport.producerState == "producing"
        clock.pump([0.025] * 40)
        restored, found = received(transport.value())
        assert (restored.code, found.json) == (200, {"a": VALUE})

    def test_interrupted_restore_changes_nothing(self) -> None:
        clock = Clock()
        node = OneNode(clock)
        channel, transport = connect(node.site)
        head = b"POST /restore HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n"
        channel.dataReceived(head % len(self.backup))
        channel.dataReceived(self.backup[:-1])
        # More chunks have arrived than are accepted at once, so the sender is paused.
        assert transport.producerState == "paused"
        clock.pump([0.025] * 40)
        assert transport.producerState == "producing"
        channel.connectionLost(Failure(ConnectionLost()))
        clock.pump([0.025] * 40)
        assert len(node.store) == 0
        assert self.flushLoggedErrors() == []

    def test_client_may_disconnect_after_sending_the_whole_backup(self) -> None:
        clock = Clock()
        channel, _ = connect(OneNode(clock).site)
        head = b"POST /restore HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n"
        channel.dataReceived(head % len(self.backup) + self.backup)
        channel.connectionLost(Failure(ConnectionLost()))
        clock.pump([0.025] * 40)
        assert self.flushLoggedErrors() == []
