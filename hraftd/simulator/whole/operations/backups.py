"""The operator's backups, and the checks that restoring one brings back its keys."""

from __future__ import annotations

from io import BytesIO
from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.client.errors import Failed, HraftdError, Refused
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.timeline import TRACKED, Cause
from hraftd.simulator.whole.machines import Moment

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.users.user import User

#: Seconds without progress after which a backup or a restore is given up. A node itself
#: gives up a restore after 30 seconds without a leader.
_TIMEOUTS = 6.0, 40.0


@define(eq=False)
class Backups:
    _user: User
    #: The latest backup, and the contents that the cluster had while it was taken.
    _file: bytes | None = None
    _contents: list[dict[str, str]] = field(factory=list)
    #: The possible contents for each restore that may still take effect.
    _pending: list[list[dict[str, str]]] = field(factory=list)

    def __attrs_post_init__(self) -> None:
        self._user.cluster.listeners.append(self._check_restore)

    async def ensure(self) -> bool:
        """Take a backup unless there is one; return whether there is one then."""
        return self._file is not None or await self.take()

    async def take(self) -> bool:
        """Try to take a backup, and return whether that worked."""
        user, file = self._user, BytesIO()
        start = user.history.start()
        if not self._is_worth_saving():
            return False
        try:
            timeout = _TIMEOUTS[0]
            await user.client.backup(file.write, level="linearizable", timeout=timeout)
        except HraftdError as error:
            user.say("ops", f"the backup fails: {error}")
            return False
        steps = start.timeline.since(start.time)
        self._file = file.getvalue()
        self._contents = [step.state.values(TRACKED) for step in steps]
        return True

    def _is_worth_saving(self) -> bool:
        """Until its first call, a replicated class is not a part of the data."""
        cluster = self._user.cluster
        return cluster.options.application is None or any(
            each.running.node.requests.store.journal.application
            for each in cluster.members
            if each.running is not None
        )

    async def restore(self) -> bool:
        """Try to restore the latest backup, and return whether that worked."""
        user, contents = self._user, list(self._contents)
        assert self._file is not None
        file, gap = BytesIO(self._file), user.rng.choice((0.0, 0.0, 0.2))

        def read(_: int) -> Deferred[bytes]:
            chunk = file.read(len(file.getbuffer()) // 3 + 1)
            return user.sleep(gap).addCallback(lambda _: chunk)

        self._pending.append(contents)
        timeline, began = user.history.timeline, user.now
        try:
            restored = await user.client.restore(
                read, timeout=user.rng.choice(_TIMEOUTS)
            )
        except HraftdError as error:
            user.say("ops", f"the restore fails: {error!r}")
            if isinstance(error, Failed):
                self._record_failure(contents, error)
            return False
        # If the last chunk was repeated, the index is that of the repetition.
        step, steps = timeline.at(restored.index), timeline.since(began)[1:]
        is_done = any(
            each.cause is Cause.RESTORE and each.index <= step.index for each in steps
        )
        found = is_done, step.index, len(step.state.keys)
        if found != (True, restored.index, restored.keys):
            user.verdict.fail(Promise.BACKUPS, f"{restored}, but that entry is {found}")
        return True

    def _record_failure(self, contents: list[dict[str, str]], error: Failed) -> None:
        remaining = [each for each in self._pending if each is not contents]
        if len(remaining) == len(self._pending):
            details = f"a restore took effect, but failed with {error!r}"
            self._user.verdict.fail(Promise.FAILED_WRITES, details)
        is_damaged = isinstance(error, Refused) and error.status == 400
        if is_damaged and self._is_worth_saving():
            self._user.verdict.fail(Promise.BACKUPS, f"a restore is refused: {error}")
        self._pending = remaining

    def _check_restore(self, moment: Moment, machine: Machine) -> None:
        if moment is not Moment.RESTORE:
            return
        restored = machine.timeline.latest.state.values(TRACKED)
        for number, contents in enumerate(self._pending):
            if restored in contents:
                del self._pending[number]
                return
        details = f"no backup that was sent holds {restored!r:.300}"
        self._user.verdict.fail(Promise.BACKUPS, details)
