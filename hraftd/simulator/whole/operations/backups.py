"""The operator's backups, and the checks that restoring one brings back its keys."""

from __future__ import annotations

from io import BytesIO
from typing import TYPE_CHECKING

from attrs import define, field, frozen

from hraftd.client.errors import Failed, HraftdError, Refused
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.restores import check_backup, restore_mistake
from hraftd.simulator.whole.checks.timeline import Cause
from hraftd.simulator.whole.machines import Moment
from hraftd.simulator.whole.operations.clocks import Clocks

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hraftd.client.backup import Restored
    from hraftd.simulator.whole.checks.states import State
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.users.user import User

#: Seconds without progress after which a backup or a restore is given up. A node itself
#: gives up a restore after 30 seconds without a leader.
_TIMEOUTS = 6.0, 40.0


@frozen(eq=False)
class _Upload:
    """A restore that was begun, and the state that its backup must hold."""

    contents: State
    began: float
    resumes_ttls: bool


def _asks_for_bump(restored: Restored) -> bool:
    return any(not it.startswith("left out") for it in restored.warnings)


@define(eq=False)
class Backups:
    _user: User
    clocks: Clocks = field(init=False)
    #: The latest backup, its index, and the state that the cluster had at that index.
    _file: bytes | None = None
    _index: int = 0
    #: How many clusters had been lost before it was taken.
    _lost_before: int = 0
    _contents: State = field(init=False)
    #: The restores that may still take effect.
    _pending: list[_Upload] = field(factory=list)

    def __attrs_post_init__(self) -> None:
        self.clocks = Clocks(self._user)
        self._user.cluster.listeners.append(self._check_restore)

    async def ensure(self) -> bool:
        """Take a backup unless there is one; return whether there is one then."""
        return self._file is not None or await self.take()

    async def ensure_own(self) -> bool:
        """Like :meth:`ensure`, but replace the backup of a cluster that was lost."""
        is_own = self._lost_clusters() == self._lost_before
        return await (self.ensure() if is_own else self.take())

    async def take(self) -> bool:
        """Try to take a backup, and return whether that worked."""
        user = self._user
        file = BytesIO()
        start = user.history.start()
        if not self._is_worth_saving():
            return False
        try:
            timeout = _TIMEOUTS[0]
            await user.client.backup(file.write, level="linearizable", timeout=timeout)
        except HraftdError as error:
            user.say("ops", f"the backup fails: {error}")
            return False
        self._file = file.getvalue()
        self._lost_before = self._lost_clusters()
        self._index, self._contents = check_backup(self._file, start, user.verdict)
        return True

    def _lost_clusters(self) -> int:
        return sum(not it.is_recovered for it in self._user.history.timelines[1:])

    def _is_worth_saving(self) -> bool:
        """
        Return whether a backup would include the replicated class, if there is one.

        Until its first call, a replicated class is not a part of the data.
        """
        cluster = self._user.cluster
        return cluster.options.application is None or any(
            each.node.gateway.store.journal.application
            for each in cluster.members
            if each.node is not None
        )

    async def restore(self) -> bool:
        """Try to restore the latest backup, and return whether that worked."""
        return await self._attempt(bump_index=0) is not None

    async def restore_into_new_cluster(self, members: list[Machine]) -> None:
        """Restore the latest backup, and again with a bump if a warning says so."""
        history = self._user.history
        clocks = self.clocks
        with clocks.sometimes_behind(members, self._index) as is_behind:
            history.awaits_warning = is_behind
            bumps = clocks.was_warned and not is_behind
            restored = await self._until_restored(bumps=bumps)
            if _asks_for_bump(restored) and is_behind:
                await self._until_restored(bumps=True)
            history.judge_restore()

    async def _until_restored(self, *, bumps: bool) -> Restored:
        while True:
            index = max(self._index, self._user.history.timeline.latest.index)
            bump = self.clocks.sufficient_bump(index) if bumps else 0
            if restored := await self._attempt(bump):
                return restored
            await self._user.sleep(0.3)

    async def _attempt(self, bump_index: int) -> Restored | None:
        user = self._user
        upload = _Upload(self._contents, user.now, resumes_ttls=user.rng.random() < 0.5)
        assert self._file is not None
        file = BytesIO(self._file)
        gap = user.rng.choice((0.0, 0.0, 0.2))

        def read(_: int) -> Deferred[bytes]:
            chunk = file.read(len(file.getbuffer()) // 3 + 1)
            return user.sleep(gap).addCallback(lambda _: chunk)

        self._pending.append(upload)
        timeline = user.history.timeline
        began = user.now
        try:
            restored = await user.client.restore(
                read,
                bump_index=bump_index,
                # Users may have written to a cluster that has replaced the backup's.
                allow_other_cluster=self._lost_clusters() > self._lost_before,
                resume_ttls=upload.resumes_ttls,
                timeout=user.rng.choice(_TIMEOUTS),
            )
        except HraftdError as error:
            user.say("ops", f"the restore fails: {error!r}")
            if isinstance(error, Failed):
                self._record_failure(upload, error)
            return None
        self.clocks.was_warned |= _asks_for_bump(restored)
        # If the last chunk was repeated, the index is that of the repetition.
        step = timeline.at(restored.index)
        steps = timeline.since(began)[1:]
        is_done = any(
            each.cause is Cause.RESTORE and each.index <= step.index for each in steps
        )
        found = is_done, step.index, len(step.state.keys)
        if found != (True, restored.index, restored.keys):
            user.verdict.fail(Promise.BACKUPS, f"{restored}, but that entry is {found}")
        return restored

    def _record_failure(self, upload: _Upload, error: Failed) -> None:
        remaining = [each for each in self._pending if each is not upload]
        if len(remaining) == len(self._pending):
            details = f"a restore took effect, but failed with {error!r}"
            self._user.verdict.fail(Promise.FAILED_WRITES, details)
        is_damaged = isinstance(error, Refused) and error.status == 400
        # Leased keys may be in the way, and a smaller node may lack the room.
        is_too_large = "the backup needs" in str(error)
        has_room = not self._user.cluster.quota.is_unequal
        is_unrelated = "--allow-other-cluster" in str(error)
        is_unfounded = is_unrelated or (is_too_large and has_room)
        if (is_damaged and self._is_worth_saving()) or is_unfounded:
            self._user.verdict.fail(Promise.BACKUPS, f"a restore is refused: {error}")
        self._pending = remaining

    def _check_restore(self, moment: Moment, machine: Machine) -> None:
        if moment is not Moment.RESTORE:
            return
        mistake = "no backup was sent"
        for upload in self._pending:
            steps = machine.timeline.since(upload.began)
            found = restore_mistake(upload.contents, steps, resumes=upload.resumes_ttls)
            if found is None:
                self._pending.remove(upload)
                return
            mistake = f"it has {found}"
        details = f"the cluster was restored, but {mistake}"
        self._user.verdict.fail(Promise.BACKUPS, details)
