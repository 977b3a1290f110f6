"""
An operator who runs ``hraftd-etcd``, and keeps changing its users and its members.

Removed nodes keep running. Each change is repeated at random nodes until one of them
acknowledges it, and :mod:`hraftd.simulator.whole.checks.rights` is told when it began
and ended.
"""

from __future__ import annotations

from itertools import permutations
from typing import TYPE_CHECKING

from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.rights import RightsHistory
from hraftd.simulator.whole.operations.upkeep import Upkeep
from hraftd.simulator.whole.users.intruders import (
    KEYS,
    NAMES,
    Intruder,
    ask,
    base64,
    basic,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hraftd.simulator.whole.users.user import User

#: Root keeps its password, so no client ever sends a wrong one.
_ROOT_PASSWORD = "the password of root"

#: What a repeated change is told if an earlier attempt has succeeded.
_ALREADY_DONE = b"already exists", b"not granted to", b"name not found"

#: What a role may be granted: a key and the end of its range.
_RANGES = ("r/a", ""), ("r/", "r0"), ("r/b", "s/b"), ("s/a", "\0")

#: The chance that a member is isolated before the first user is added, and for how many
#: seconds. That user is slow to add in this case.
_FIRST_ISOLATION = (0.25, 9.0)
#: The same before a later change.
_LATER_ISOLATION = (0.1, 3.0)


class EtcdOperator:
    """Runs such a cluster from the machine of a user."""

    def __init__(self, user: User) -> None:
        self._user = user
        self._cluster = user.cluster
        self._rng = user.rng
        self._upkeep = Upkeep(user, expects=False)
        self._rights = RightsHistory(user.cluster.world, user.verdict)
        #: The access of each user's role to each range that it was granted.
        self._permissions: dict[tuple[str, tuple[str, str]], str] = {}
        #: The host of a member that clients can reach, but its peers cannot.
        self._isolated: str | None = None

    async def run(self, clients: Sequence[User]) -> None:
        """Create the cluster, and change it until the user is done."""
        cluster = self._cluster
        user = self._user
        cluster.set_members(cluster.new_machine() for _ in range(cluster.size))
        for machine in cluster.members:
            machine.joins = False
        await self._upkeep.start(cluster.members)
        await self._until_whole()
        for client in clients:
            client.start(client.name, Intruder(client, self._rights).run())
        await user.sleep(self._rng.choice((0.0, 1.0, 3.0)))
        self._maybe_isolate(*_FIRST_ISOLATION)
        await self._set_up()
        changes = (
            self._set_permission,
            self._set_password,
            self._switch,
            self._resize,
            self._start_stranger,
        )
        while not user.is_done:
            await user.sleep(self._rng.uniform(0, 0.6))
            [change] = self._rng.choices(changes, (8, 1, 1, 1, 1))
            if self._maybe_isolate(*_LATER_ISOLATION):
                change = self._set_password  # It ends all of a user's rights.
            await change()
        await self._until_whole()

    async def _until_whole(self) -> None:
        """Wait for all members. A node that was removed while it started may rejoin."""
        cluster = self._cluster
        while not self._upkeep.is_whole():
            nodes = [it.node for it in cluster.members if it.node is not None]
            voters = {
                it.id for node in nodes for it in node.server.configuration.voters
            }
            for name in sorted(voters - {it.id for it in cluster.members}):
                await self._until_done(f"DELETE /nodes/{name}?forward=true")
            await self._user.sleep(0.1)
        await self._upkeep.until_whole()

    def _maybe_isolate(self, chance: float, seconds: float) -> bool:
        """Let a member miss the next changes, and return whether one will."""
        if self._isolated or self._rng.random() >= chance:
            return False
        network = self._cluster.network
        hosts = [it.host for it in self._cluster.machines]
        host = self._isolated = self._rng.choice(self._cluster.members).host
        links = [it for it in permutations(hosts, 2) if host in it]
        self._user.say("ops", f"isolates {host}")
        for link in links:
            network.block(link)

        def reconnect() -> None:
            self._isolated = None
            for link in links:
                network.unblock(link)

        self._cluster.world.after(seconds, None, reconnect)
        return True

    async def _until_done(self, line: str, fields: object = None) -> None:
        user = self._user
        while True:
            hosts = [it.host for it in self._cluster.members]
            host = self._rng.choice([it for it in hosts if it != self._isolated])
            response = await ask(
                user, host, line, basic("root", _ROOT_PASSWORD), fields
            )
            user.say(
                "ops", f"{line} {fields} at {host}: {response and response.body!r}"
            )
            if response is not None and (
                response.status in (200, 404)
                or any(text in response.body for text in _ALREADY_DONE)
            ):
                return
            await user.sleep(0.1)

    async def _call(self, method: str, **fields: object) -> None:
        await self._until_done(f"POST /v3/auth/{method}", fields)

    async def _change(self, method: str, fields: object, **rights: object) -> None:
        """Make a call, which leads to the given fields of the rights."""
        self._rights.begin_change(**rights)
        await self._until_done(f"POST /v3/auth/{method}", fields)
        self._rights.end_change()
        self._cluster.transcript.seen[f"auth {method}: done"] += 1

    async def _set_up(self) -> None:
        """Add the users, and enable authentication after one of them."""
        first_or_last = "root" if self._isolated else NAMES[-1]
        for name in ("root", *NAMES):
            password = _ROOT_PASSWORD if name == "root" else name
            passwords = {**self._rights.newest.passwords, name: password}
            fields = {"name": name, "password": password}
            await self._change("user/add", fields, passwords=passwords)
            await self._call("role/add", name=name)
            await self._call("user/grant", user=name, role=name)
            if name == first_or_last:
                await self._switch()
        for _ in range(3):
            await self._set_permission()

    async def _switch(self) -> None:
        rights = self._rights.newest
        if rights.is_enabled:
            await self._change(
                "disable", {}, is_enabled=False, period=rights.period + 1
            )
            await self._user.sleep(self._rng.uniform(0, 1))
        await self._change("enable", {}, is_enabled=True)

    async def _set_password(self) -> None:
        """Add a user again. Repeating ``passwd`` would end the new tokens too."""
        name = self._rng.choice(NAMES)
        password = f"since {self._user.now}"
        others = {**self._rights.newest.passwords}
        del others[name]
        await self._change("user/delete", {"name": name}, passwords=others)
        granted = self._rights.newest.granted
        await self._change(
            "user/add",
            {"name": name, "password": password},
            passwords=others | {name: password},
            granted=frozenset(it for it in granted if it[0] != name),
        )
        await self._change("user/grant", {"user": name, "role": name}, granted=granted)

    async def _set_permission(self) -> None:
        name = self._rng.choice(NAMES)
        key, end = self._rng.choice(_RANGES)
        chosen = name, (key, end)
        keys = {"key": base64(key), "range_end": base64(end)}
        fields: dict[str, object]
        if self._permissions.pop(chosen, None):
            method = "role/revoke"
            fields = {"role": name, **keys}
        else:
            access = self._rng.choice(("READ", "WRITE", "READWRITE", "READWRITE"))
            self._permissions[chosen] = access
            method = "role/grant"
            fields = {"name": name, "perm": {"permType": access, **keys}}
        await self._change(method, fields, granted=self._granted())

    def _granted(self) -> frozenset[tuple[str, str, str]]:
        return frozenset(
            (name, access, key)
            for (name, (first, end)), kind in self._permissions.items()
            for access in ("read", "write")
            for key in KEYS
            if access.upper() in kind
            and (key == first or (end and first < key and (end == "\0" or key < end)))
        )

    async def _start_stranger(self) -> None:
        """Run a node that root has not added, and check that it receives nothing."""
        machine = self._cluster.new_machine()
        machine.start()
        await self._user.sleep(self._rng.uniform(0.5, 2))
        if machine.node is not None and machine.node.server.consensus.log.last_index:
            details = f"{machine.id} has received entries, although nobody added it"
            self._user.verdict.fail(Promise.RIGHTS, details)
        machine.is_enabled = False
        machine.kill()
        self._cluster.transcript.seen["stranger: kept out"] += 1

    async def _resize(self) -> None:
        """Start a node without data, or remove a member and leave it running."""
        cluster = self._cluster
        await self._until_whole()
        if len(cluster.members) <= 3:
            machine = cluster.new_machine()
            urls = {"peerURLs": [f"http://{machine.as_member.raft}"]}
            await self._until_done("POST /v3/cluster/member/add", urls)
            cluster.set_members([*cluster.members, machine])
            machine.start()
            cluster.transcript.seen["add: done"] += 1
        else:
            machine = self._rng.choice(cluster.members)
            cluster.set_members(it for it in cluster.members if it is not machine)
            await self._until_done(f"DELETE /nodes/{machine.id}?forward=true")
            cluster.transcript.seen["remove: done"] += 1
