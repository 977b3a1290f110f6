"""
Gives a member's name to another disk, and lets the old disk come back.

Raft assumes that a voter keeps what it has acknowledged, so an old disk must never
count as its successor. Nothing here checks that directly. The procedures only create
the chance to lose a write, and the usual promises show whether one was lost.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from hraftd.client.errors import HraftdError
from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.messages.validation import in_json
from hraftd.simulator.whole.machines import Moment
from hraftd.simulator.whole.operations.upkeep import POLL
from hraftd.simulator.whole.situations import Situation
from hraftd.simulator.whole.users.connection import request_once

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from hraftd.raft.configuration import Configuration
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.operations.upkeep import Upkeep
    from hraftd.simulator.whole.users.user import User

#: Seconds without a fault after which every member knows that a copy is outdated, if
#: the copied node has restarted since.
_AFTER_RESTART = 3.0
#: The same if it has only acknowledged a write. A more recent copy cannot be told from
#: the member, so it is never started.
_AFTER_WRITE = 14.0

#: Seconds that are enough for an old disk to connect, and for an election.
_ELECTION = 4.0

#: Frees the name of a dead member, the first argument, for its successor.
type _FreeName = "Callable[[Machine, Machine], Awaitable[None]]"


class OldDisks:
    def __init__(self, user: User, upkeep: Upkeep) -> None:
        self._user = user
        self._cluster = user.cluster
        self._rng = user.rng
        self._upkeep = upkeep

    # Ways to retire a disk.

    async def reuse_removed_name(self) -> bool:
        return await self._reuse_name(self._remove, allows_sleeper=True)

    async def reuse_name_through_etcd(self) -> bool:
        return await self._reuse_name(self._replace_through_etcd, allows_sleeper=True)

    async def reuse_demoted_name(self) -> bool:
        return await self._reuse_name(self._await_demotion)

    async def reuse_forgotten_name(self) -> bool:
        return await self._reuse_name(self._await_removal)

    async def _reuse_name(
        self, free_name: _FreeName, *, allows_sleeper: bool = False
    ) -> bool:
        """
        Let a member die, and replace it by an empty node with the same name.

        :param allows_sleeper: whether another member may be down all the while.
        """
        cluster = self._cluster
        rng = self._rng
        if len(cluster.members) < 3:
            return False
        async with self._upkeep.working_on(None):
            old, *others = rng.sample(cluster.members, len(cluster.members))
            has_sleeper = allows_sleeper and len(others) > 3 and rng.random() < 0.7
            sleepers = others[:1] if has_sleeper else []
            new = cluster.new_machine(old.id)
            if rng.random() < 0.5:
                new.take_address_of(old)
            self._halt([old, *sleepers])
            await free_name(old, new)
            self._swap(old, new)
            await self._until_committed(lambda members: new.as_member in members.voters)
            if sleepers:
                self._user.count(Situation.SLEPT_THROUGH_REPLACEMENT)
                await self._strand(old, sleepers)
            await self._upkeep.until_whole()
        if not sleepers:
            await self._bring_back(old)
        return True

    async def _remove(self, old: Machine, _: Machine) -> None:
        await self._upkeep.remove_member(old.id)

    async def _replace_through_etcd(self, old: Machine, new: Machine) -> None:
        """Do what ``etcdctl member remove`` and ``etcdctl member add`` do."""
        while number := (await self._etcd_members("name")).get(old.id):
            await self._call_etcd("remove", ID=number)
        url = f"http://{new.as_member.raft}"
        while url not in await self._etcd_members("peerURLs"):
            await self._call_etcd("add", peerURLs=[url])

    async def _etcd_members(self, field: str) -> dict[str, str]:
        """Return the numeric ids of the members, by their name or their peer URL."""
        while (listing := await self._call_etcd("list", linearizable=True)) is None:
            pass
        return {"".join(one.get(field, "")): one["ID"] for one in listing["members"]}

    async def _call_etcd(self, call: str, **fields: object) -> Mapping[str, Any] | None:
        path = f"/v3/cluster/member/{call}"
        body = in_json(fields)
        request = Request(RequestKind.CHANGE, "POST", path, body=body)
        if (response := await request_once(self._user, request)) is None:
            await self._user.sleep(0.3)
        return response

    async def _await_demotion(self, old: Machine, _: Machine) -> None:
        """Wait for ``--dead-after``, which needs a stand-in if the voters are odd."""
        members = self._cluster.members
        stand_in = self._cluster.new_machine()
        others = {each.id for each in members if each is not old}
        if len(members) % 2:
            stand_in.start()
        await self._until_committed(
            lambda listed: listed.voter_ids - {stand_in.id} == others
        )
        stand_in.shut_down()
        await self._upkeep.remove_member(stand_in.id)

    async def _await_removal(self, old: Machine, new: Machine) -> None:
        """Wait for ``--forget-after``."""
        await self._await_demotion(old, new)
        await self._until_committed(lambda members: members.get(old.id) is None)

    async def move_to_new_disk(self) -> bool:
        """Stop a node, copy its directory to a new disk, and start it there."""
        if len(self._cluster.members) < 3:
            return False
        member = self._rng.choice(self._cluster.members)
        await self._bring_back(await self._copy(member, is_running=False))
        return True

    async def roll_back(self) -> bool:
        """Start a follower from an older copy of its disk; it must regain its vote."""
        cluster = self._cluster
        rng = self._rng
        if len(cluster.members) < 3:
            return False
        member = rng.choice(cluster.members)
        copy = await self._copy(member, is_running=rng.random() < 0.3)
        if member.running is not None and member.running.leads:
            with suppress(HraftdError):
                await self._user.client.transfer(None)
        async with self._upkeep.working_on(member):
            self._halt([member])
            cluster.retired.remove(copy)
            self._swap(member, copy)
            await self._upkeep.until_whole()
        await self._bring_back(member)
        return True

    async def _copy(self, member: Machine, *, is_running: bool) -> Machine:
        """Copy a member's disk, and wait until the copy is outdated."""
        cluster = self._cluster
        upkeep = self._upkeep
        async with upkeep.working_on(member):
            if not is_running:
                await upkeep.stop(member)
            copy = cluster.copy_of(member)
            member.start()
            while is_running and not await self._write():
                pass
        while True:
            await upkeep.until_whole()
            period = cluster.availability.current
            if period.impaired or not period.is_healthy:
                await self._user.sleep(POLL)
                continue
            end = self._user.now + (_AFTER_WRITE if is_running else _AFTER_RESTART)
            while cluster.availability.current is period:
                if self._user.now > end:
                    cluster.retired.append(copy)
                    return copy
                await self._user.sleep(POLL)

    # Ways for it to return.

    async def start_old_disk(self) -> bool:
        """Bring back any disk that this cluster has retired, in whatever way."""
        cluster = self._cluster
        disks = [
            it for it in cluster.retired if it.timeline is cluster.history.timeline
        ]
        if not disks or len(cluster.members) < 3:
            return False
        await self._bring_back(self._rng.choice(disks))
        return True

    async def _bring_back(self, old: Machine) -> None:
        if self._rng.random() < 0.4:
            await self._visit(old)
        async with self._upkeep.working_on(None):
            await self._strand(old, [])

    async def _visit(self, old: Machine) -> None:
        """Run an old disk beside the cluster, whose only faults are the random ones."""
        cluster = self._cluster
        rng = self._rng

        def interrupt(moment: Moment, _: Machine) -> None:
            """Sometimes stop the old disk while it catches up or regains the vote."""
            if moment is Moment.MEMBERSHIP and rng.random() < 0.4:
                cluster.world.after(rng.uniform(0, 0.05), None, old.shut_down)

        absent = self._successor(old) if rng.random() < 0.6 else None
        async with self._upkeep.working_on(absent or old):
            if absent is not None:
                self._halt([absent])
            self._boot(old)
            if absent and old.joins and old.as_member != absent.as_member:
                self._user.count(Situation.OLD_DISK_ASKS_TO_MOVE)
            cluster.listeners.append(interrupt)
            await self._user.sleep(rng.uniform(0, _ELECTION))
            cluster.listeners.remove(interrupt)
            await self._dismiss(old)

    async def _strand(self, old: Machine, sleepers: Sequence[Machine]) -> None:
        """Let a minority miss a write, and then run it with only the old disk."""
        members = self._cluster.members
        rng = self._rng
        awake = [it for it in members if it.id != old.id and it not in sleepers]
        stale = [*sleepers, *rng.sample(awake, len(members) // 2 - len(sleepers))]
        self._halt(stale)
        is_written = await self._write()
        self._halt(members)
        await self._upkeep.start(stale)
        self._boot(old)
        if is_written:
            self._user.count(Situation.OLD_DISK_WITH_MINORITY)
        await self._write()
        await self._dismiss(old)

    def _boot(self, old: Machine) -> None:
        """Start an old disk at its own address, or at that of its stopped successor."""
        cluster = self._cluster
        successor = self._successor(old)
        is_taken = any(each.host == old.host for each in cluster.members)
        if successor and not successor.is_enabled and self._rng.random() < 0.5:
            old.take_address_of(successor)
        elif is_taken or old.raft_name or old.http_name:
            # Its host names may lead elsewhere by now.
            old.raft_name = old.http_name = ""
            old.host = cluster.new_host() if is_taken else old.host
        old.joins = self._rng.random() < 0.7
        old.expects = 0
        old.joins_through = ""
        how = "with" if old.joins else "without"
        self._user.say("ops", f"an old {old.id} starts at {old.host}, {how} --join")
        old.start()

    async def _dismiss(self, old: Machine) -> None:
        """Stop an old disk, start the members, and undo any join of that disk."""
        self._halt([old])
        members = self._cluster.members
        await self._upkeep.start(members)
        successor = self._successor(old)
        while True:
            committed = self._committed()
            listed = committed and committed.get(old.id)
            if listed and not (successor and listed.raft == successor.as_member.raft):
                await self._upkeep.remove_member(old.id)
                if successor is not None:
                    successor.joins = True
                    successor.restart()
            elif committed and self._upkeep.is_whole():
                break
            await self._user.sleep(POLL)
        await self._upkeep.until_whole()

    # Steps.

    def _successor(self, old: Machine) -> Machine | None:
        return next((each for each in self._cluster.members if each.id == old.id), None)

    def _halt(self, machines: Sequence[Machine]) -> None:
        for machine in machines:
            if self._rng.random() < 0.3:
                machine.cut_power()
            machine.shut_down()

    def _swap(self, old: Machine, new: Machine) -> None:
        """Retire a stopped member, and start its successor."""
        cluster = self._cluster
        cluster.retired.append(old)
        cluster.set_members(new if each is old else each for each in cluster.members)
        self._user.say("ops", f"{new.id} gets another disk, at {new.host}")
        new.start()

    async def _write(self) -> bool:
        """Try to write a key, and return whether that was acknowledged."""
        user = self._user
        start = self._user.history.start()
        with suppress(HraftdError):
            index = await user.client.set("old disks", f"{user.now}", timeout=_ELECTION)
            user.history.record_new_index("the operator's write", index, start)
            return True
        return False

    def _committed(self) -> Configuration | None:
        """Return the latest leader's configuration, unless a change is under way."""
        term = self._cluster.history.timeline.latest_term
        for node in filter(None, (each.node for each in self._cluster.machines)):
            core = node.server.consensus
            is_committed = core.commit_index >= core.log.configuration_index
            if core.led_term == term and is_committed:
                return core.configuration
        return None

    async def _until_committed(self, holds: Callable[[Configuration], bool]) -> None:
        while (members := self._committed()) is None or not holds(members):
            await self._user.sleep(POLL)
