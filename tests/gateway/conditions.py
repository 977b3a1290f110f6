"""Puts a node into each condition, and sends it many requests at once."""

import re
from random import Random
from typing import TYPE_CHECKING, NamedTuple

from attrs import evolve
from twisted.python.failure import Failure

from hraftd.node.etcd_api.grpc import messages
from hraftd.node.etcd_api.protocol import METHODS
from hraftd.node.gateway.availability import (
    CUT_OFF_SECONDS,
    FAR_BEHIND_SECONDS,
    LAGGING_SECONDS,
)
from hraftd.replicated.classes import Application
from hraftd.replicated.remote.callee import MemberCallee
from hraftd.replicated.remote.queries import RemoteInterface
from hraftd.replicated.runtime.service import ReplicatedService
from hraftd.server.monitoring.status import Leaderless
from tests.etcd_api.grpc import Client, framed
from tests.replicated.tally import Tally
from tests.tools.grpc_codes import Code
from tests.tools.servers import ServerGroup, member
from tests.tools.sites import build_site
from tests.web import connect

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hraftd.server.raft_server import RaftServer

#: The gRPC method for each path of the JSON API.
GRPC_NAMES = {method.path.decode(): name for name, method in METHODS.items()}

#: Seconds after which a request counts as waiting. Some are retried for much longer.
_PATIENCE = 2.5


class Outcome(NamedTuple):
    is_refused: bool
    #: The body of an HTTP response, or the message of a gRPC status.
    text: str
    #: The HTTP status, or the gRPC code plus 1000; 200 if a call has a response.
    status: int = 200


class NodeInCondition:
    """One node of a cluster of three, which ``a`` leads, with a replicated class."""

    def __init__(self, name: str, *, has_fast_paths: bool) -> None:
        self.name, self._has_fast_paths = name, has_fast_paths
        #: What later requests present, if anything.
        self.token: str | None = None
        group = self._new_group()
        group.first("a")
        for each in "bc":
            group.join(each)
        self._serve()
        group.ticks(8)

    @property
    def server(self) -> RaftServer:
        return self.group.servers[self.name]

    def _new_group(self) -> ServerGroup:
        self.group = group = ServerGroup()
        tuning = evolve(group.cluster.tuning, shortcuts=self._has_fast_paths)
        group.cluster.tuning, self.clock = tuning, group.clock
        return group

    def _serve(self) -> None:
        running = self.group.machines[self.name].running
        server, gateway, clock = running.server, running.gateway, running.clock
        application = Application(Tally)
        service = ReplicatedService(
            application,
            server,
            gateway,
            clock,
            session=len(self.group.sent),
            timeout=2.0,
            on_failure=lambda _: None,
        )
        callee = MemberCallee(
            RemoteInterface(application), service, running, clock, Random(0)
        )
        gateway.application.attach(service, callee)
        service.startService()
        self.site = build_site(
            gateway,
            server,
            clock,
            fast_path=self._has_fast_paths,
            measures_process=False,
        )
        self._grpc = _GrpcClient(self)
        # The first call on a connection never takes a shortcut.
        self._grpc.call("Maintenance/Status")

    # Requests.

    def send(self, line: str, body: str) -> Callable[[], Outcome | None]:
        """Begin an HTTP request, and return a function that polls its outcome."""
        channel, transport = connect(self.site)
        # A real transport does not mind being resumed while it closes.
        transport.resumeProducing = lambda: None
        head = f"{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}"
        if self.token:
            head += f"\r\nAuthorization: {self.token}"
        channel.dataReceived(f"{head}\r\n\r\n{body}".encode("latin-1"))

        def poll() -> Outcome | None:
            head, _, text = transport.value().decode("latin-1").partition("\r\n\r\n")
            status = re.match(r"HTTP/1.1 (\d+)", head)
            return status and Outcome(status[1] in ("503", "504"), text, int(status[1]))

        return poll

    def call(self, path: str, body: str) -> Callable[[], Outcome | None]:
        """Like :meth:`send`, for the gRPC equivalent of a JSON request."""
        name, client = GRPC_NAMES[path], self._grpc
        request = messages.encode(METHODS[name].request, body)
        call = client.begin(name, **{"token": self.token} if self.token else {})
        is_stream = name.endswith(("Watch", "KeepAlive"))
        client.h2.send_data(call.id, framed(request), end_stream=not is_stream)

        def poll() -> Outcome | None:
            if call.messages:
                # A watch that is denied gets a message, whose field 6 is the reason.
                reasons = call.messages[0][6] if name.endswith("Watch") else []
                return Outcome(is_refused=False, text=b"".join(reasons).decode())
            code, text = call.status or (None, "")
            if code is not None and name.endswith("Snapshot"):
                # etcdctl would retry this without end.
                assert code != Code.UNAVAILABLE
                return Outcome(
                    "cannot hold a replicated class" not in text, text, 1000 + code
                )
            if code is None:
                return None
            return Outcome(code == Code.UNAVAILABLE, text, 1000 + code)

        return poll

    def check_health(self, path: bytes) -> Callable[[], Outcome | None]:
        """Like :meth:`send`, for a method of gRPC's health service."""
        call = self._grpc.begin(path.decode())
        self._grpc.h2.send_data(call.id, framed(b""), end_stream=True)

        def poll() -> Outcome | None:
            [response] = call.messages
            return Outcome(response != {1: [1]}, "NOT_SERVING")

        return poll

    def outcomes(
        self, polls: Sequence[Callable[[], Outcome | None]]
    ) -> list[Outcome | None]:
        """Wait for the outcomes of the requests that have been begun."""
        end = self.clock.seconds() + _PATIENCE
        while True:
            self._grpc.settle()
            found = [poll() for poll in polls]
            if all(found) or self.clock.seconds() > end:
                return found
            self.clock.advance(0.25)

    # Conditions.

    def stay_healthy(self) -> None:
        pass

    def outvote(self) -> None:
        self.server.replica_checks.is_outvoted = True

    def isolate(self) -> None:
        self.group.cut(self.name)
        self.group.until(lambda: self.server.status().leader is None)

    def isolate_for_long(self) -> None:
        self.isolate()
        self.clock.pump([1] * int(CUT_OFF_SECONDS + 1))

    def isolate_from_working_cluster(self) -> None:
        """Let it learn from the others' status that they have a leader."""
        self.isolate()
        diagnosis = Leaderless("the others have a leader", others_lead=True)
        self.server.health.record_leaderless(diagnosis)

    def block_link_to_leader(self) -> None:
        self.group.machines["a"].elsewhere = "behind-a-firewall:1"
        for connection in list(self.group.network.connections):
            if connection.answerer.name == "a":
                connection.end("the connection is lost")
        self.group.until(lambda: self.server.health.one_way_link is not None)

    def restart_isolated(self) -> None:
        self.group.settled(self.server.take_snapshot())
        self.group.cut(self.name)
        self.group.start(self.name)
        self._serve()

    def replace_with_new_node(self) -> None:
        self.name = "d"
        self.group.start(self.name)
        self._serve()

    def replace_with_founder(self) -> None:
        """Let it create another cluster, which waits for two more voters."""
        group = self._new_group()
        group.start(self.name).bootstrap(member(self.name), expect=3)
        group.until(lambda: self.server.is_established_leader)
        self._serve()

    def remove(self) -> None:
        self.group.leader().remove_server(self.name)
        self.group.until(lambda: self.server.health.is_former_member)
        self.group.ticks(40)

    def remove_unnoticed(self) -> None:
        """Let it learn of its removal from the others, and not from its own log."""
        self.isolate()
        self.group.leader().remove_server(self.name)
        diagnosis = Leaderless("this node was removed from it", is_removed=True)
        self.server.health.record_leaderless(diagnosis)
        self.group.ticks(40)

    def hang_disk(self) -> None:
        self.group.disk(self.name).hold()
        self.group.leader().flush()
        self.group.until(lambda: self.server.health.is_stalled)
        # The others go on without it.
        self.group.leader().flush()
        self.group.ticks(20)

    def fill_disk(self, seconds: float = LAGGING_SECONDS) -> None:
        """Let it decline an entry that the others commit, for some seconds."""
        self.server.health.record_disk_space(0)
        self.server.health.record_disk_room(0, 0, "enlarge the disk")
        self.group.leader().flush()
        self.clock.pump([1] * int(seconds + 1))

    def fill_disk_for_long(self) -> None:
        self.fill_disk(FAR_BEHIND_SECONDS)

    def drain(self) -> None:
        self.server.drain(1.0)

    def fail(self) -> None:
        self.server._driver.fail(Failure(OSError("the disk has failed")))


class _GrpcClient(Client):
    def settle(self) -> None:
        """Exchange frames, without letting any time pass."""
        transport = self.connection.transport
        self.connection.channel.dataReceived(self.h2.data_to_send())
        self.clock.advance(0)
        for event in self.h2.receive_data(transport.value()):
            self._handle(event)
        transport.clear()
