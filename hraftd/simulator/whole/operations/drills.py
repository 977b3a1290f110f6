"""
Lets disks fill up or hang, and checks that nodes do what the manual says.

Other faults go on meanwhile, so most steps wait for a condition. A condition that never
holds keeps the operator from finishing, which fails the schedule.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from itertools import permutations
from math import inf
from typing import TYPE_CHECKING, Any

from hraftd.client.errors import HraftdError
from hraftd.client.messages.request import Request, RequestKind
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.operations.inspection import get
from hraftd.simulator.whole.situations import Situation
from hraftd.simulator.whole.users.connection import request_once

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from hraftd.client.responses import Reply
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.operations.upkeep import Upkeep
    from hraftd.simulator.whole.users.user import User

_KEY = "drill"

#: Seconds for which a key lives. It outlasts the faults.
_TTL = 40

#: Seconds after which a disk counts as hung.
_HUNG = 5.0
#: Further seconds for the node to notice.
_MARGIN = 1.0

#: After this many status requests, a node has had time to notice a full disk.
_DENIALS = 10

#: An exhausted disk has this much space left, which is less than SQLite may need.
_LAST_BYTES = 2 << 20

#: Seconds for which a member with such a disk may miss writes.
_ABSENCE = 1.5

#: How many values are written while a disk is exhausted.
_VALUES = 8
#: Their size. Together they are too large for a snapshot that is stored however full
#: the disk is.
_VALUE_BYTES = 4000


class Drills:
    def __init__(self, user: User, upkeep: Upkeep) -> None:
        self._user = user
        self._cluster = user.cluster
        self._rng = user.rng
        self._upkeep = upkeep

    def _fail(self, details: str) -> None:
        self._user.verdict.fail(Promise.DISKS, details)

    async def _status(self, machine: Machine) -> Mapping[str, Any] | None:
        replies = await get(self._user, machine, "/status")
        return replies[0].content if replies else None

    async def _reports_full(self, machine: Machine) -> bool | None:
        """Return whether a node reports a full disk; ``None`` if it is silent."""
        if status := await self._status(machine):
            return "the disk is full" in " ".join(status["weaknesses"])
        return None

    async def _fill(self, machines: list[Machine]) -> None:
        """Fill these disks, and wait until their nodes say so."""
        filled_during = {machine.id: machine.running for machine in machines}
        for machine in machines:
            machine.fill_disk()
        for machine in machines:
            denials = 0
            while not (is_full := await self._reports_full(machine)):
                denials += is_full is False
                has_restarted = machine.running is not filled_during[machine.id]
                if has_restarted and denials >= _DENIALS:
                    # A restart frees the space of the write-ahead log.
                    filled_during[machine.id] = machine.running
                    machine.fill_disk()
                await self._user.sleep(0.3)

    async def _enlarge(self, machines: list[Machine]) -> None:
        """Enlarge these disks, and wait until their nodes have noticed."""
        for machine in machines:
            machine.volume.enlarge()
        for machine in machines:
            while await self._reports_full(machine) is not False:
                await self._user.sleep(0.3)

    def _isolate(self, machine: Machine, seconds: float) -> None:
        """Cut a member off from the others for a while."""
        cluster = self._cluster
        for link in permutations([it.host for it in cluster.members], 2):
            if machine.host in link:
                cluster.network.block(link)
                cluster.world.after(
                    seconds, None, partial(cluster.network.unblock, link)
                )

    async def _until_done(self, call: Callable[[], Awaitable[object]]) -> None:
        while True:
            with suppress(HraftdError):
                await call()
                return
            await self._user.sleep(0.3)

    async def _renew(self) -> None:
        try:
            await self._user.client.expire(_KEY, _TTL)
        except HraftdError as error:
            if error.code == "disk_full":
                self._fail(f"a renewal fails with {error!r}")
            raise

    async def fill_disks(self) -> bool:
        """Fill every member's disk, renew and delete a key, and enlarge the disks."""
        user = self._user
        members = list(self._cluster.members)
        async with self._upkeep.working_on(None):
            await self._until_done(lambda: user.client.set(_KEY, "before", ttl=_TTL))
            await self._fill(members)
            user.count(Situation.ALL_DISKS_FULL)
            body = b'{"%b/new": "during"}' % _KEY.encode()
            write = Request(RequestKind.WRITE, "POST", "/key", body=body)
            if await request_once(user, write.forwarded()) is not None:
                self._fail("a key was set, although all disks are full")
            await self._until_done(self._renew)
            await self._until_done(lambda: user.client.delete(_KEY))
            with suppress(HraftdError):
                await user.client.snapshot(self._rng.choice(members).address)
            await self._enlarge(members)
            await self._until_done(lambda: user.client.set(_KEY, "after"))
        return True

    async def exhaust_disk(self) -> bool:
        """Leave one member without room, and check that it catches up afterwards."""
        user = self._user
        cluster = self._cluster
        if not cluster.can_spare_a_member:
            return False
        async with self._upkeep.working_on(None):
            machine = self._rng.choice(cluster.members)
            await self._fill([machine])
            machine.volume.fill(leaving=_LAST_BYTES)
            await user.sleep(_MARGIN)
            # Its log still has room, so it needs a snapshot only if it misses writes.
            absence = self._rng.choice((0.0, _ABSENCE, _ABSENCE))
            self._isolate(machine, absence)
            keys = [f"{_KEY}/{number}" for number in range(_VALUES)]
            for key in keys:
                value = key.ljust(_VALUE_BYTES)
                await self._until_done(partial(user.client.set, key, value))
            for member in list(cluster.members):
                for reply in await get(user, member, "POST /snapshot"):
                    if "the disk has" in reply.content.get("error", ""):
                        user.count(Situation.NO_ROOM_TO_TAKE)
            await user.sleep(_MARGIN + 2 * absence)
            for member in list(cluster.members):
                if "no room for the leader's snapshot" in str(
                    await self._status(member)
                ):
                    user.count(Situation.NO_ROOM_TO_RECEIVE)
            await self._enlarge([machine])
            await self._until_done(lambda: user.client.delete_prefix(f"{_KEY}/"))
            read = f"/key/{_KEY}?level=linearizable"
            while not any(it.status < 500 for it in await get(user, machine, read)):
                await user.sleep(0.3)
        return True

    async def hang_disk(self) -> bool:
        """Let one member's disk hang for a while."""
        user = self._user
        cluster = self._cluster
        leaders = [one for one in cluster.members if one.running and one.running.leads]
        machine = self._rng.choice(cluster.members + 3 * leaders)
        running = machine.running
        if running is None or not cluster.can_spare_a_member:
            return False
        async with self._upkeep.working_on(None):
            period = cluster.availability.current
            disk = running.storage.disk
            is_only_fault = not any(map(cluster.is_troubled, cluster.members))
            disk.hang()
            cluster.hung_until[machine.host] = inf
            await self._until_done(lambda: user.client.set(_KEY, "hung"))
            # A busy node counts time slowly, so it gets a second chance.
            for seconds in (_HUNG + _MARGIN, _MARGIN):
                await user.sleep(seconds)
                replies = await get(user, machine, "/healthz", "/readyz", "/status")
                is_unchanged = cluster.availability.current is period
                if not (replies and is_only_fault and is_unchanged):
                    break
                user.count(Situation.HUNG_DISK)
                if (error := _error_with_hung_disk(*replies)) is None:
                    break
            else:
                self._fail(f"with a hung disk, {machine.id} {error}")
            disk.resume()
            cluster.hung_until[machine.host] = user.now
            while [each.status for each in await get(user, machine, "/healthz")] != [
                200
            ]:
                await user.sleep(0.3)
        return True


def _error_with_hung_disk(health: Reply, readiness: Reply, status: Reply) -> str | None:
    """Return what is wrong with the responses of a node whose disk is hung."""
    if 200 in (health.status, readiness.status):
        return "is healthy or ready"
    problems = [each["problem"] for each in status.content["slow"]]
    if "hung_disk" not in problems or status.content["role"] == "leader":
        return f"says {status.content}"
    return None
