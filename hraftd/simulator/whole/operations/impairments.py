"""
Checks that an impaired node harms clients no more than a stopped node would.

etcd's clients take the nodes in turn. They move on if a node refuses the connection or
responds "unavailable", but time out if it holds the call. So every node gets each call.
"""

from __future__ import annotations

from base64 import b64encode
from contextlib import closing, suppress
from math import inf
from typing import TYPE_CHECKING

from hraftd.client.messages.request import Request, RequestKind
from hraftd.node.kv.etcd.layout import KEYS
from hraftd.simulator.whole.checks.availability import SETTLING
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.operations.inspection import get
from hraftd.simulator.whole.situations import Situation
from hraftd.simulator.whole.system.disk import FAST
from hraftd.simulator.whole.users.conformance.etcd_clients import GrpcClient
from hraftd.simulator.whole.users.conformance.rounds import Inconclusive, Round
from hraftd.simulator.whole.users.connection import Connection, encode, request_once
from hraftd.simulator.whole.users.etcd import post

if TYPE_CHECKING:
    from hraftd.simulator.whole.checks.flaws import Flaws
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.users.connection import Response
    from hraftd.simulator.whole.users.user import User

#: The impairments, which are actions of the operator, and the seconds for noticing
#: each. A node that reaches no other first has to rule out a long election.
IMPAIRMENTS = {
    **dict.fromkeys(("full node", "hung node", "slow node", "outvoted node"), 5.0),
    **dict.fromkeys(("full followers", "broken link", "one-way link"), 5.0),
    **dict.fromkeys(("isolated node", "deaf node", "mute node"), 15.0),
}

#: Seconds after which etcdctl gives up.
_TIMEOUT = 5.0
#: A refusal has to come within these seconds, to leave time for another node.
_QUICK = 4.0

#: The bytes that a full disk may have left, which is enough for small entries.
_FEW_MEGABYTES = 3 << 20


def _base64(text: str) -> str:
    return b64encode(text.encode()).decode()


_READ = "impaired/read"
_WRITTEN = "impaired/written"
_LEASE = 7
_LINEARIZABLE = {"level": "linearizable"}
_PAIR = f'{{"{KEYS}{_WRITTEN}": ""}}'.encode()
_CALLS = {
    "range": post("kv/range", key=_base64(_READ)),
    "GET": Request(RequestKind.READ, "GET", f"/key/{KEYS}{_READ}", _LINEARIZABLE),
    "put": post("kv/put", key=_base64(_WRITTEN)),
    "POST": Request(RequestKind.WRITE, "POST", "/key", body=_PAIR).forwarded(),
    "renewal": post("lease/keepalive", ID=_LEASE),
    "delete": post("kv/deleterange", key=_base64(_WRITTEN)),
}

#: The calls that need no disk space.
_READS = ("range", "GET")
#: The calls that need little.
_SMALL_WRITES = ("renewal", "delete")


class Impairment:
    """One drill, in a cluster of at least three running members."""

    def __init__(self, user: User, kind: str, flaws: Flaws, leader: Machine) -> None:
        self._user = user
        self._cluster = user.cluster
        self._rng = user.rng
        self._kind = kind
        self._flaws = flaws
        self._leader = leader
        self._followers = [one for one in user.cluster.members if one is not leader]
        self._period = user.cluster.availability.current
        self._round = Round(user, "ops", user.rng, 0)
        self._free_bytes = user.rng.choice((0, _FEW_MEGABYTES))
        #: The value of an acknowledged write, which all current data includes.
        self._sentinel = f"written after {user.now:.4f}"
        #: What the open watch at each node has received.
        self._watches: dict[Machine, bytearray] = {}

    async def run(self) -> None:
        """Impair a node, let the cluster notice, call each node, and repair it."""
        user = self._user
        members = list(self._cluster.members)
        has_room = self._kind != "full followers"
        await request_once(user, post("lease/grant", ID=_LEASE, TTL=40))
        await request_once(user, _CALLS["put"])
        with self._round.resources:
            for machine in members:
                await self._watch(machine)
            term = await self._term(self._leader)
            if not has_room:
                await self._mark(self._leader)
            impaired = self._impair()
            healthy = next(one for one in members if one not in impaired)
            if has_room:
                # Nodes check their disk space once a second.
                await user.sleep(1.5)
                await self._mark(healthy)
            noticed_at = user.now + IMPAIRMENTS[self._kind] + SETTLING
            while user.now < noticed_at:
                await self._send(healthy, _CALLS["renewal"])
                await user.sleep(0.5)
            for machine in impaired:
                await self._check_copies(machine)
            names = [*_READS, *_SMALL_WRITES] if self._free_bytes else [*_READS]
            names = [*_CALLS] if has_room else names
            for machine in members:
                for name in self._rng.sample(names, len(names)):
                    await self._check_call(machine, name, machine in impaired)
            if not has_room and await self._term(self._leader) != term:
                self._fail(self._leader, "has lost its leadership")
        if self._cluster.availability.current is self._period:
            user.count(Situation.IMPAIRED_NODE)
        await request_once(user, post("lease/revoke", ID=_LEASE))

    def _impair(self) -> list[Machine]:
        """Begin the impairment, and return the nodes that may refuse calls."""
        cluster = self._cluster
        rng = self._rng
        kind = self._kind
        repair = self._round.resources.callback
        victim, peer = rng.sample((self._leader, rng.choice(self._followers)), 2)
        others = [one.host for one in cluster.members if one is not victim]
        links = {
            "deaf node": [(other, victim.host) for other in others],
            "mute node": [(victim.host, other) for other in others],
            "one-way link": [(peer.host, victim.host)],
            "broken link": [(peer.host, victim.host), (victim.host, peer.host)],
        }
        links["isolated node"] = links["deaf node"] + links["mute node"]
        for link in links.get(kind, ()):
            cluster.network.block(link)
            repair(cluster.network.unblock, link)
        victims = self._followers if kind == "full followers" else [victim]
        if kind.startswith("full"):
            for machine in victims:
                machine.volume.fill(leaving=self._free_bytes)
                repair(machine.volume.enlarge)
        elif kind == "outvoted node":
            self._flaws.damage(victim)
        elif kind == "slow node" and victim.running:
            victim.running.storage.disk.slowest = rng.choice((0.5, 3.0))
            repair(setattr, victim.running.storage.disk, "slowest", FAST)
        elif kind == "hung node" and victim.running:
            victim.running.storage.disk.hang()
            cluster.hung_until[victim.host] = inf
            repair(victim.running.storage.disk.resume)
            repair(lambda: cluster.hung_until.update({victim.host: self._user.now}))
        # Either end of a link may be the one that is left without a leader.
        return [victim, peer] if kind.endswith("link") else victims

    async def _send(self, machine: Machine, request: Request) -> Response | None:
        if (connection := await Connection.open(self._user, machine.host)) is None:
            return None
        with closing(connection):
            return await connection.send(encode(request, self._rng))

    async def _mark(self, machine: Machine) -> None:
        put = post("kv/put", key=_base64(_READ), value=_base64(self._sentinel))
        while not ((reply := await self._send(machine, put)) and reply.status == 200):
            await self._user.sleep(0.3)

    async def _watch(self, machine: Machine) -> None:
        if connection := await Connection.open(self._user, machine.host):
            self._round.resources.callback(connection.close)
            received = bytearray()
            connection.on_chunk = received.extend
            watch = post("watch", create_request={"key": _base64(_READ)})
            ended = connection.send(encode(watch, self._rng))
            await self._user.sleep(0.2)
            # A watch that is not confirmed yet may begin after the sentinel's write.
            if b"created" in received:
                self._watches[machine] = received
                ended.addCallback(lambda _: self._watches.pop(machine))

    async def _term(self, machine: Machine) -> int | None:
        """Return the term of a node's leader; ``None`` if it reports no leader."""
        replies = await get(self._user, machine, "/status")
        status = replies[0].content if replies else {}
        return status["term"] if status.get("leader") else None

    def _is_current(self, data: bytes) -> bool:
        return (
            self._sentinel.encode() in data or _base64(self._sentinel).encode() in data
        )

    def _fail(self, machine: Machine, details: str) -> None:
        # Another fault may excuse anything.
        if self._cluster.availability.current is self._period:
            details = f"{self._kind}: {machine.id} {details}"
            self._user.verdict.fail(Promise.IMPAIRED, details)

    async def _check_call(self, machine: Machine, name: str, may_refuse: bool) -> None:
        began = self._user.now
        reply = await self._send(machine, _CALLS[name])
        seconds = self._user.now - began
        said = reply and (reply.status, reply.body)
        if reply is not None and b"too many requests" in reply.body:
            # With small limits, other users' requests can fill even a healthy node.
            may_refuse |= self._cluster.options.limits.may_overload
            is_right = may_refuse and seconds < _QUICK
        elif reply is None or reply.status == 503:
            is_right = may_refuse and seconds < _QUICK
        else:
            is_right = reply.status == 200 and seconds < _TIMEOUT
            is_right &= name not in _READS or self._is_current(reply.body)
        if not is_right:
            self._fail(machine, f"takes {seconds:.2f} s for a {name}: {said!r:.300}")

    async def _check_copies(self, machine: Machine) -> None:
        """Check that a node with a leader does not pass off old data as current."""
        had_leader = await self._term(machine)
        copies: dict[str, bytes | None] = {}
        if machine in self._watches:
            copies["an open watch"] = bytes(self._watches[machine])
        backup = await self._send(machine, Request(RequestKind.LOCAL, "GET", "/backup"))
        if backup is not None and backup.status == 200:
            copies["a backup"] = backup.body
        # Only the extra "test" installs h2, without which there is no gRPC.
        with suppress(ImportError, Inconclusive):
            client = GrpcClient(self._round, machine.host)
            await client.connect()
            copies["an etcd snapshot"] = await client.snapshot()
        if had_leader and await self._term(machine):
            for name, data in copies.items():
                if data is not None and not self._is_current(data):
                    self._fail(machine, f"serves {name} that lacks an old write")
