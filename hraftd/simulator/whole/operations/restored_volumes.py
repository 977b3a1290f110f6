"""
Rolls any disks back to snapshots of different ages, and does what the nodes then say.

The operator counts up in one key between the snapshots. The judge knows only the count
on each disk: the cluster must end with the highest, and its indexes must rise after a
recovery. Advice that is missing or leads in a circle keeps the operator from finishing.

Restored nodes may start a history of their own, which no timeline can describe. So they
go unobserved, and the procedure always ends with a recovery.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import TYPE_CHECKING

from hraftd.client.errors import HraftdError
from hraftd.node.recovery import CannotRecover, stopped_node
from hraftd.node.recovery_source import RunningMember, check_newest
from hraftd.node.status import NodeStatus
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.recoveries import recovered_state, saved_state
from hraftd.simulator.whole.operations.inspection import get
from hraftd.simulator.whole.situations import Situation

if TYPE_CHECKING:
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.operations.upkeep import Upkeep
    from hraftd.simulator.whole.users.user import User

_KEY = "volumes"

#: Seconds in which nodes save their commit index.
_SAVING = 1.5
#: Seconds in which they elect a leader.
_ELECTION = 3.0
#: Seconds in which they update their advice.
_DIAGNOSIS = 7.0
#: Seconds in which they raise the floors.
_RAISING = 11.0

_RECOVER = re.compile(
    r"\(1\) stop all nodes, including non-voters; \(2\) copy the data directory of "
    r"(\w+), and run `hraftd recover DATA_DIR` there; \(3\) move the other nodes' data "
    r"directories aside; \(4\) start \1; \(5\) for each other node in turn"
)
_REPLACE = re.compile(r"To give up the writes that only (\w+) has, stop \1, run `")


class RestoredVolumes:
    """One restore. Its nodes must have no other users."""

    def __init__(self, user: User, upkeep: Upkeep) -> None:
        self._user = user
        self._cluster = user.cluster
        self._rng = user.rng
        self._upkeep = upkeep
        #: The count on each member's disk after the restore, by id.
        self._counts: dict[str, int] = {}
        #: The highest index that any write has returned, in any history.
        self._highest = 0

    async def run(self) -> bool:
        async with self._upkeep.working_on(None):
            await self._restore(await self._take_snapshots())
            await self._recover(await self._read_advice())
            highest = self._highest
            if (index := await self._write("recovered", 0)) <= highest:
                details = f"the index is {index} after a recovery, but was {highest}"
                self._user.verdict.fail(Promise.INDEXES, details)
        return True

    async def _write(self, key: str, count: int) -> int:
        while not (index := await self._try_write(key, count)):
            await self._user.sleep(0.3)
        return index

    async def _try_write(self, key: str, count: int) -> int:
        with suppress(HraftdError):
            index = await self._user.client.set(key, str(count), timeout=_ELECTION)
            self._highest = max(self._highest, index)
            return index
        return 0

    async def _take_snapshots(self) -> dict[Machine, Machine]:
        """Count to 2, and return copies of some members' disks from along the way."""
        cluster = self._cluster
        rng = self._rng
        copies = {}
        self._counts = {it.id: rng.choice((0, 0, 1, 2)) for it in cluster.members}
        if rng.random() < 0.3:
            # Nightly snapshots, whose copies accept each other, and one survivor.
            survivor = rng.choice(cluster.members)
            self._counts = {**dict.fromkeys(self._counts, 0), survivor.id: 2}
        for count in range(3):
            await self._write(_KEY, count)
            await self._user.sleep(rng.choice((_SAVING, _SAVING, _RAISING)))
            for member in cluster.members:
                if self._counts[member.id] == count and (
                    count < 2 or rng.random() < 0.3
                ):
                    copies[member] = cluster.copy_of(member)
            # The next term then begins just where the copies will begin theirs.
            if rng.random() < 0.4:
                await self._restart(cluster.members)
                await self._upkeep.until_whole()
        return copies

    async def _restart(self, machines: list[Machine]) -> None:
        for machine in machines:
            if self._rng.random() < 0.3:
                machine.cut_power()
            machine.shut_down()
        await self._upkeep.start(machines)

    async def _restore(self, copies: dict[Machine, Machine]) -> None:
        """Swap the disks, and perhaps let the older ones run alone for a while."""
        cluster = self._cluster
        rng = self._rng
        self._user.say("ops", f"restores {[it.id for it in copies]}: {self._counts}")
        for member in copies:
            member.shut_down()
        cluster.set_members(copies.get(it, it) for it in cluster.members)
        for member in cluster.members:
            member.stop_observing()
        # A surviving leader may or may not have stepped down by then.
        await self._user.sleep(rng.choice((0.0, _ELECTION)))
        if rng.random() < 0.5:
            newest = max(self._counts.values())
            older = [it for it in cluster.members if self._counts[it.id] < newest]
            for member in cluster.members:
                member.shut_down()
            await self._upkeep.start(older)
            for count in range(rng.choice((1, 45))):
                if not await self._try_write("since the restore", count):
                    break
            if rng.random() < 0.5:
                await self._restart(older)
        await self._upkeep.start(rng.sample(cluster.members, len(cluster.members)))

    async def _read_advice(self) -> Machine:
        """Return the node to recover; if the cluster heals, any will do."""
        members = {it.id: it for it in self._cluster.members}
        while True:
            await self._user.sleep(_DIAGNOSIS)
            is_healed = self._upkeep.is_whole()
            for member in self._rng.sample(self._cluster.members, len(members)):
                replies = await get(self._user, member, "/status")
                advice = "".join(it.content["leaderless"] or "" for it in replies)
                is_healed &= not advice
                if (found := _RECOVER.search(advice)) and "First start" not in advice:
                    is_fork = "That undoes any writes" in advice
                    self._user.count(
                        Situation.RESTORED_LEADER
                        if is_fork
                        else Situation.RESTORED_MAJORITY
                    )
                    if not is_fork:
                        await self._try_older_copy()
                        await self._stop_first(members[found[1]])
                    return members[found[1]]
                if found := _REPLACE.search(advice):
                    members[found[1]].wipe()
                    members[found[1]].stop_observing()
                    await self._upkeep.remove_member(found[1])
                    members[found[1]].start()
            if is_healed:
                return self._rng.choice(self._cluster.members)

    async def _try_older_copy(self) -> None:
        """Check that ``hraftd recover`` refuses a node with a lower count."""
        machine, *others = self._rng.sample(self._cluster.members, len(self._counts))
        if self._counts[machine.id] == max(self._counts.values()):
            return
        machine.shut_down()
        running = {
            other.id: RunningMember.from_status(NodeStatus.parse(reply.content))
            for other in others
            for reply in await get(self._user, other, "/status")
        }
        with suppress(CannotRecover), stopped_node(machine.data_dir) as node:
            check_newest(node, running)
            details = f"{machine.id} may be recovered, with the counts {self._counts}"
            self._user.verdict.fail(Promise.ACKNOWLEDGED, details)
        machine.start()

    async def _stop_first(self, source: Machine) -> None:
        """Check that the copies elect no leader while the operator is slow."""
        source.shut_down()
        if self._rng.random() < 0.5:
            await self._restart(
                [it for it in self._cluster.members if it is not source]
            )
        await self._user.sleep(_DIAGNOSIS)
        if await self._try_write("too early", 0):
            details = f"old copies accept a write once {source.id} has stopped"
            self._user.verdict.fail(Promise.ACKNOWLEDGED, details)

    async def _recover(self, source: Machine) -> None:
        cluster = self._cluster
        self._user.say("ops", f"recovers {source.id}")
        for member in cluster.members:
            member.shut_down()
        saved = saved_state(source)
        with stopped_node(source.data_dir, source.tuning()) as node:
            check_newest(node, {})
            node.replace_members(node.as_only_member(), source.time_of_day(), self._rng)
        state = recovered_state(source, saved)
        if (count := int(state.keys[_KEY].value)) != max(self._counts.values()):
            details = f"the cluster ends with {count}, but the disks had {self._counts}"
            self._user.verdict.fail(Promise.ACKNOWLEDGED, details)
        cluster.history.begin_timeline(state)
        source.move_to(cluster.history.timeline)
        source.start()
        for member in cluster.members:
            if member is not source:
                member.wipe()
                member.start()
        await self._upkeep.until_whole()
