"""
Simulated clients that write, compare-and-set, delete and read keys.

Each client sends one request at a time, to any server, and records the response.
Requests go through :class:`~hraftd.node.gateway.gateway.Gateway`, as they do in the
HTTP API. No value is written twice. If a request times out or its server exits, a write
with an idempotency key is retried on another server. For any other request, the
client continues under a new name, because the old request may still take effect.

Usually each write gets its own log entry, which keeps a history easy to read. In *burst
mode*, the clients send their requests to the same server at the same moment, so the
server batches their writes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import define, field
from twisted.internet.defer import Deferred

from hraftd.interfaces import Applied
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.reads import Consistency, ReadLevel
from hraftd.node.kv.commands import Delete, Get, Set, Transaction
from hraftd.node.kv.conditions import Absent, HasValue
from hraftd.node.kv.results import TransactionResult
from hraftd.raft.invariants import require
from hraftd.server.requests.refusals import Refusal
from hraftd.testing.testbed.checks.linearizability import Operation, Read

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence
    from random import Random

    from hraftd.testing.testbed.machines import Machine, Running, SimulatedCluster

#: The maximum time that a request takes to reach a server, in seconds.
_ARRIVAL = 0.002

#: The client timeout in seconds. A server responds sooner unless it is paused.
_TIMEOUT = 5.0

#: The longest that an impatient client waits, in seconds.
_PATIENCE = 0.5
#: In a crowd, it gives up while its batch is in flight, so that a later batch has the
#: retry of an applied write.
_CROWD_PATIENCE = 0.01

#: Key TTLs in milliseconds. Even the longest is shorter than the time that a cluster
#: takes to recover.
_TTLS = (None, 50, 300, 1000)

#: The maximum number of attempts for a write with a token.
_ATTEMPTS = 5


#: The names under which requests are counted.
_NAMES: dict[object, str] = {
    Set: "to set",
    Delete: "to delete",
    Transaction: "to compare and set",
    **{level: f"to read, {level.value}" for level in ReadLevel},
}


@define(eq=False)
class _Client:
    number: int
    names: int = 0
    under_way: Operation | None = None
    #: Fires with the response, or with ``None`` if there will be no response.
    answer: Deferred[Any] = field(factory=Deferred)
    #: The machine and the process that received the client's latest request.
    machine: Machine | None = None
    running: Running | None = None
    #: The value that the client last wrote or read for each key.
    seen: dict[str, str | None] = field(factory=dict)

    @property
    def name(self) -> str:
        return f"c{self.number}.{self.names}"


@define(eq=False)
class Clients:
    """All simulated clients, with their requests and responses."""

    cluster: SimulatedCluster
    rng: Random
    keys: Sequence[str]
    count: int
    #: Average seconds between two requests of one client.
    pause: float
    #: The relative frequencies of writes, deletes, reads and compare-and-sets.
    weights: tuple[float, float, float, float]
    levels: Sequence[ReadLevel]
    #: The fraction of requests that a follower forwards to the leader.
    forwarded: float
    #: The fraction of requests that the client cancels early.
    impatient: float
    #: The fraction of writes that have a token and are retried.
    with_idempotency_key: float
    #: The length of each value, in characters.
    value_length: int
    #: The keys that may expire; none in most worlds.
    expiring: Collection[str] = ()
    #: Whether the clients are a crowd. If so, ``pause`` is the exact time between
    #: rounds.
    is_burst: bool = False
    operations: list[Operation] = field(factory=list)
    #: Set to stop the clients from starting new requests.
    are_done: bool = False
    _clients: list[_Client] = field(factory=list)
    _moments: int = 0
    #: The number of the crowd's latest round, and the machine that was chosen for it.
    _round: tuple[int, Machine] | None = None

    def start(self) -> None:
        """Start all clients. Each sends requests until ``are_done`` is set."""
        self.cluster.on_end = self._ended
        for number in range(self.count):
            client = _Client(number + 1)
            self._clients.append(client)
            loop = Deferred.fromCoroutine(self._run_client(client))
            loop.addErrback(self.cluster.monitor.failed)

    @property
    def waiting(self) -> list[Operation]:
        """The requests that are still waiting for a response."""
        return [one.under_way for one in self._clients if one.under_way is not None]

    def _ended(self, running: Running) -> None:
        for client in self._clients:
            if client.running is running and not client.answer.called:
                client.answer.callback(None)

    def _moment(self) -> int:
        self._moments += 1
        return self._moments

    async def _run_client(self, client: _Client) -> None:
        """Send requests one after another."""
        while True:
            running = await self._next_server(client)
            if self.are_done:
                return
            operation = client.under_way = self._new_request(client, running)
            answer = await self._send(client, running)
            for _ in range(1, _ATTEMPTS):
                if operation.idempotency_key is None or not _is_unknown(answer):
                    break
                self.cluster.transcript.count(
                    "asked again", client.name, f"retries {operation.request}"
                )
                answer = await self._send(client, await self._next_server(client))
            if answer is None:
                # The old request may still take effect.
                client.names += 1
            else:
                if not operation.is_unsure or isinstance(answer, Applied):
                    operation.outcome = answer
                operation.returned = self.cluster.world.now
                operation.returned_as = self._moment()
                self._learn(client, operation)
            client.under_way = None

    async def _next_server(self, client: _Client) -> Running:
        """Wait, then choose a server, favouring the last one used and the leader."""
        while True:
            pause: Deferred[None] = Deferred()
            world = self.cluster.world
            seconds = self.rng.expovariate(1 / self.pause)
            next_round = round(world.now / self.pause) + 1
            if self.is_burst:
                seconds = next_round * self.pause - world.now
            world.after(seconds, None, pause.callback, None)
            await pause
            chance = self.rng.random()
            machine = client.machine if chance < 0.4 else None
            if self.is_burst and self._round and self._round[0] == next_round:
                machine = self._round[1]
            if machine is None and chance < 0.7:
                machine = self.cluster.leader()
            if machine is None and self.cluster.running:
                machine = self.rng.choice(self.cluster.running)
            if machine is not None and machine.running is not None:
                client.machine = machine
                self._round = next_round, machine
                return machine.running

    def _new_request(self, client: _Client, running: Running) -> Operation:
        key = self.rng.choice(self.keys)
        number = len(self.operations)
        value = str(number).ljust(self.value_length, ".")
        is_expiring = key in self.expiring
        ttl = self.rng.choice(_TTLS) if is_expiring else None
        write = Set(((key, value),), ttl)
        request: Set | Delete | Transaction | ReadLevel
        match self.rng.choices(range(4), self.weights)[0]:
            case 0:
                request = write
            case 1:
                request = Delete(key)
            case 2:
                request = self.rng.choice(self.levels)
            case _:
                seen = client.seen.get(key)
                condition = Absent(key) if seen is None else HasValue(key, seen)
                # In a crowd, also read a key that another client may be changing.
                other = (Get(self.rng.choice(self.keys)),) if self.is_burst else ()
                request = Transaction((condition,), (write, *other), (Get(key),))
        idempotency_key = None
        if (
            not isinstance(request, ReadLevel)
            and self.rng.random() < self.with_idempotency_key
        ):
            idempotency_key = f"token-{number}"
        now = self.cluster.world.now
        moment = self._moment()
        operation = Operation(
            client.name, key, request, now, moment, idempotency_key=idempotency_key
        )
        operation.server = running.process.name
        self.operations.append(operation)
        kind = request if isinstance(request, ReadLevel) else type(request)
        self.cluster.transcript.seen[_NAMES[kind]] += 1
        return operation

    async def _send(self, client: _Client, running: Running) -> Any:
        """Send the current request; return the response, or ``None`` if none came."""
        operation = client.under_way
        world = self.cluster.world
        assert operation is not None
        client.running = running
        client.answer = Deferred()
        answer = client.answer
        asked = list[Deferred[Any]]()

        def arrive() -> None:
            # The client may have disconnected before the server read the request.
            if not answer.called:
                asked.append(self._execute(operation, running).addBoth(deliver))

        def deliver(response: object) -> None:
            if not answer.called:
                answer.callback(response)

        def give_up() -> None:
            if not answer.called:
                what = f"gives up on {operation.request}"
                self.cluster.transcript.count("abandoned", client.name, what)
                for one in asked:
                    # The server sees the connection being closed.
                    world.after(0, running.process, one.cancel)
                answer.callback(None)

        world.after(self.rng.uniform(0, _ARRIVAL), running.process, arrive)
        is_impatient = self.rng.random() < self.impatient
        patience = _CROWD_PATIENCE if self.is_burst else _PATIENCE
        timeout = self.rng.uniform(0, patience) if is_impatient else _TIMEOUT
        world.after(timeout, None, give_up)
        response: Any
        try:
            response = await answer
        except Refusal as refusal:
            response = refusal
            require(
                refusal.status != 422,
                lambda: (
                    f"the retry of {operation} was rejected as a different request "
                    "with the same idempotency key"
                ),
            )
        client.running = None
        operation.is_unsure = operation.is_unsure or _is_unknown(response)
        if response is not None:
            self._record(client, operation, running, response)
        return response

    def _execute(self, operation: Operation, running: Running) -> Deferred[Any]:
        if operation.command is None:
            assert isinstance(operation.request, ReadLevel)
            level = Consistency(operation.request)
            return running.gateway.read(operation.key, level).addCallback(Read)
        forwards = self.rng.random() < self.forwarded
        on_follower = OnFollower.FORWARD if forwards else OnFollower.ERROR
        if not self.is_burst:
            written = running.gateway.write(operation.command, on_follower)
        else:
            assert isinstance(operation.request, Set | Delete | Transaction)
            written = running.gateway.write_batched(
                operation.request,
                operation.idempotency_key,
                self.value_length,
                on_follower,
            ).as_deferred()
        # These clusters have no offset, so the checks take each index for a log index.
        return written.addCallback(lambda it: Applied(it.index, it.result))

    def _record(
        self, client: _Client, operation: Operation, running: Running, response: object
    ) -> None:
        transcript = self.cluster.transcript
        kind = type(response).__name__
        if isinstance(response, Refusal):
            kind = (
                "Unknown" if response.is_unknown else f"Refused with {response.status}"
            )
        transcript.seen[kind] += 1
        if transcript.is_open:
            transcript.say(
                client.name,
                f"{operation.request} of {operation.key} at {running.process.name} "
                f"since {operation.invoked:.4f}: {response}",
            )

    @staticmethod
    def _learn(client: _Client, operation: Operation) -> None:
        """Remember the latest value that a client has seen for the key."""
        key = operation.key
        match operation.outcome, operation.request:
            case Read(found=found), _:
                client.seen[key] = None if found is None else found.value
            case Applied(), Set(pairs):
                client.seen[key] = pairs[0][1]
            case Applied(), Delete():
                client.seen[key] = None
            case Applied(result=TransactionResult(succeeded=True)), Transaction(
                then=(Set(pairs), *_)
            ):
                client.seen[key] = pairs[0][1]
            case Applied(
                result=TransactionResult(succeeded=False, results=(found,))
            ), Transaction():
                assert not isinstance(found, bool)
                client.seen[key] = None if found is None else found.value


def _is_unknown(response: object) -> bool:
    """Whether a request may have taken effect, or may still do so."""
    return response is None or (isinstance(response, Refusal) and response.is_unknown)
