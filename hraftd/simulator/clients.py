"""
Clients that write, compare and set, delete and read, and record the answers.

Each client has one request at a time, at any server, through
:class:`~hraftd.gateway.client_requests.Gateway` as the HTTP API does. No value
is written twice. If a request times out or its server ends, the client sends it again
to another server if it is a write with a token. Otherwise the client goes on under a
new name, since the old request may still be carried out.

Usually each write has an entry of its own, so that a history is easy to read. In a
*crowd*, the clients send their requests at the same moment to the same server, which
batches their writes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import define, field
from twisted.internet.defer import Deferred

from hraftd.gateway.forwarding import OnFollower
from hraftd.gateway.reads import Consistency, ReadLevel
from hraftd.interfaces import Applied
from hraftd.kv.commands import Delete, Get, Set, Transaction
from hraftd.kv.conditions import Absent, HasValue
from hraftd.kv.results import TransactionResult
from hraftd.raft.invariants import require
from hraftd.server.refusals import Refusal
from hraftd.simulator.checks.histories import Operation, Read

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence
    from random import Random

    from hraftd.simulator.world.machines import Machine, Running, SimulatedCluster

#: The longest time in which a request reaches a server, in seconds.
_ARRIVAL = 0.002

#: Timeout of a client in seconds. A server answers earlier unless it is paused.
_PATIENCE = 5.0

#: The lifetimes of keys in milliseconds. The longest is shorter than a cluster takes to
#: recover.
_LIFETIMES = (None, 50, 300, 1000)

#: How often a write with a token is sent at most.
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
    #: Fires with the answer, or with ``None`` if there will be none.
    answer: Deferred[Any] = field(factory=Deferred)
    #: The machine that received its latest request, and the process there.
    machine: Machine | None = None
    running: Running | None = None
    #: By key: the value that it wrote or read last.
    seen: dict[str, str | None] = field(factory=dict)

    @property
    def name(self) -> str:
        return f"c{self.number}.{self.names}"


@define(eq=False)
class Clients:
    """The clients of one world, and all their requests with the answers."""

    cluster: SimulatedCluster
    rng: Random
    keys: Sequence[str]
    count: int
    #: Average seconds between two requests of one client.
    pause: float
    #: The relative frequency of writes, deletions, reads, and comparing and setting.
    weights: tuple[float, float, float, float]
    levels: Sequence[ReadLevel]
    #: The fraction of requests that a follower forwards to the leader.
    forwarded: float
    #: The fraction of requests that the client cancels early.
    impatient: float
    #: The fraction of writes that have a token and are retried.
    with_token: float
    #: Characters of each value.
    value_length: int
    #: The keys that may expire; none in most worlds.
    expiring: Collection[str] = ()
    #: Whether they are a crowd. ``pause`` is then the exact time between its rounds.
    is_crowd: bool = False
    operations: list[Operation] = field(factory=list)
    #: Whether they begin no more requests.
    are_done: bool = False
    _clients: list[_Client] = field(factory=list)
    _moments: int = 0
    #: The number of the crowd's latest round, and the machine that was chosen for it.
    _round: tuple[int, Machine] | None = None

    def start(self) -> None:
        self.cluster.on_end = self._ended
        for number in range(self.count):
            client = _Client(number + 1)
            self._clients.append(client)
            living = Deferred.fromCoroutine(self._live(client))
            living.addErrback(self.cluster.monitor.failed)

    @property
    def waiting(self) -> list[Operation]:
        return [one.under_way for one in self._clients if one.under_way is not None]

    def _ended(self, running: Running) -> None:
        for client in self._clients:
            if client.running is running and not client.answer.called:
                client.answer.callback(None)

    def _moment(self) -> int:
        self._moments += 1
        return self._moments

    async def _live(self, client: _Client) -> None:
        """Send one request after the other."""
        while True:
            running = await self._next_server(client)
            if self.are_done:
                return
            operation = client.under_way = self._new_request(client, running)
            answer = await self._ask(client, running)
            for _ in range(1, _ATTEMPTS):
                if operation.token is None or not _is_unknown(answer):
                    break
                self.cluster.transcript.count(
                    "asked again", client.name, f"asks again for {operation.request}"
                )
                answer = await self._ask(client, await self._next_server(client))
            if answer is None:
                # The old request may still be carried out.
                client.names += 1
            else:
                if not operation.is_unsure or isinstance(answer, Applied):
                    operation.outcome = answer
                operation.returned = self.cluster.world.now
                operation.returned_as = self._moment()
                self._learn(client, operation)
            client.under_way = None

    async def _next_server(self, client: _Client) -> Running:
        """Pause, and choose a server: often the same as before, often the leader."""
        while True:
            pause: Deferred[None] = Deferred()
            world = self.cluster.world
            seconds = self.rng.expovariate(1 / self.pause)
            next_round = round(world.now / self.pause) + 1
            if self.is_crowd:
                seconds = next_round * self.pause - world.now
            world.after(seconds, None, pause.callback, None)
            await pause
            chance = self.rng.random()
            machine = client.machine if chance < 0.4 else None
            if self.is_crowd and self._round and self._round[0] == next_round:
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
        ttl = self.rng.choice(_LIFETIMES) if is_expiring else None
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
                # In a crowd it also reads a key that another client may be changing.
                other = (Get(self.rng.choice(self.keys)),) if self.is_crowd else ()
                request = Transaction((condition,), (write, *other), (Get(key),))
        token = None
        if not isinstance(request, ReadLevel) and self.rng.random() < self.with_token:
            token = f"token-{number}"
        now, moment = self.cluster.world.now, self._moment()
        operation = Operation(client.name, key, request, now, moment, token=token)
        operation.server = running.process.name
        self.operations.append(operation)
        kind = request if isinstance(request, ReadLevel) else type(request)
        self.cluster.transcript.seen[_NAMES[kind]] += 1
        return operation

    async def _ask(self, client: _Client, running: Running) -> Any:
        """Send the current request; return the answer, or ``None`` without one."""
        operation, world = client.under_way, self.cluster.world
        assert operation is not None
        client.running, client.answer = running, Deferred()
        answer, asked = client.answer, list[Deferred[Any]]()

        def arrive() -> None:
            # Unless the client closed the connection before the server read it.
            if not answer.called:
                asked.append(self._carry_out(operation, running).addBoth(tell))

        def tell(told: object) -> None:
            if not answer.called:
                answer.callback(told)

        def give_up() -> None:
            if not answer.called:
                what = f"does not wait for {operation.request} any more"
                self.cluster.transcript.count("abandoned", client.name, what)
                for one in asked:
                    # The server sees the connection being closed.
                    world.after(0, running.process, one.cancel)
                answer.callback(None)

        world.after(self.rng.uniform(0, _ARRIVAL), running.process, arrive)
        is_impatient = self.rng.random() < self.impatient
        patience = self.rng.uniform(0, 0.5) if is_impatient else _PATIENCE
        world.after(patience, None, give_up)
        told: Any
        try:
            told = await answer
        except Refusal as refusal:
            told = refusal
            require(
                refusal.code != 422,
                lambda: f"the retry of {operation} was taken for another request",
            )
        client.running = None
        operation.is_unsure = operation.is_unsure or _is_unknown(told)
        if told is not None:
            self._record(client, operation, running, told)
        return told

    def _carry_out(self, operation: Operation, running: Running) -> Deferred[Any]:
        if operation.command is None:
            assert isinstance(operation.request, ReadLevel)
            level = Consistency(operation.request)
            return running.requests.read(operation.key, level).addCallback(Read)
        forwards = self.rng.random() < self.forwarded
        on_follower = OnFollower.FORWARD if forwards else OnFollower.ERROR
        if not self.is_crowd:
            return running.requests.write(operation.command, on_follower)
        assert not isinstance(operation.request, ReadLevel)
        return running.requests.write_batched(
            operation.request, operation.token, self.value_length, on_follower
        ).as_deferred()

    def _record(
        self, client: _Client, operation: Operation, running: Running, told: object
    ) -> None:
        transcript, kind = self.cluster.transcript, type(told).__name__
        if isinstance(told, Refusal):
            kind = "Unknown" if told.is_unknown else f"Refused with {told.code}"
        transcript.seen[kind] += 1
        if transcript.is_open:
            transcript.say(
                client.name,
                f"{operation.request} of {operation.key} at {running.process.name} "
                f"since {operation.invoked:.4f}: {told}",
            )

    @staticmethod
    def _learn(client: _Client, operation: Operation) -> None:
        """Remember the latest value of the key that the client knows of."""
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


def _is_unknown(told: object) -> bool:
    """Whether a request may have been carried out, or may still be."""
    return told is None or (isinstance(told, Refusal) and told.is_unknown)
