"""A task that keeps, reads, undoes and erases the lasting history."""

from __future__ import annotations

from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING

from hraftd.client.errors import HraftdError
from hraftd.client.transactions import Delete, Set
from hraftd.simulator.whole.checks.lasting import history_mistake, permanent_values
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.timeline import OWN

if TYPE_CHECKING:
    from hraftd.simulator.whole.checks.timeline import Timeline
    from hraftd.simulator.whole.users.user import User

#: The task changes only these keys. It also reads the history of the other users' keys.
_PREFIX = "kept/"
_KEYS = tuple(_PREFIX + name for name in ("a", "b", "c/d"))


class Historian:
    """Compares every answer about the past with the timeline."""

    def __init__(self, user: User) -> None:
        self._user = user
        self._client = user.client
        self._values = map("v{}".format, count())

    async def run(self) -> None:
        user = self._user
        actions = [self._write] * 8 + [self._read, self._export, self._undo] * 3
        actions += [self._erase, self._drop]
        while await user.continues():
            with suppress(HraftdError):
                for prefix in sorted(
                    {OWN, _PREFIX} - {*await self._client.kept_prefixes()}
                ):
                    await self._client.keep_history(prefix)
                await user.rng.choice(actions)(user.history.timeline)

    def _judge(self, timeline: Timeline, what: str, mistake: str | None) -> None:
        """Report a mistake, unless another cluster may have answered."""
        user = self._user
        if timeline is user.history.timeline:
            user.cluster.transcript.seen[f"Judged {what}"] += 1
            if mistake:
                user.verdict.fail(Promise.LASTING, f"in {what}, {mistake}")

    async def _write(self, _: Timeline) -> None:
        rng = self._user.rng
        keys = rng.sample(_KEYS, rng.randint(1, len(_KEYS)))
        if rng.random() < 0.1:
            await self._client.delete_prefix(_PREFIX)
            return
        await self._client.transact(
            (),
            [
                Set(key, next(self._values), 1 if rng.random() < 0.1 else None)
                if rng.random() < 0.8
                else Delete(key)
                for key in keys
            ],
        )

    async def _read(self, timeline: Timeline) -> None:
        prefix = self._user.rng.choice((OWN, _PREFIX))
        least = timeline.latest.index
        found = await self._client.history(prefix, level="linearizable")
        mistake = history_mistake(found, timeline, prefix, least)
        self._judge(timeline, "a history", mistake)

    async def _export(self, timeline: Timeline) -> None:
        rng = self._user.rng
        prefix = rng.choice((OWN, _PREFIX))
        step = rng.choice(timeline.steps[-rng.choice((5, 50)) :])
        found = await self._client.values_at(prefix, step.index)
        expected = permanent_values(step.state, prefix)
        mistake = (
            None if found == expected else f"{step.index} has {found}, not {expected}"
        )
        self._judge(timeline, "an export", mistake)

    async def _undo(self, timeline: Timeline) -> None:
        changes = (await self._client.history(_PREFIX)).changes
        if not changes:
            return
        change = self._user.rng.choice(changes[-4:])
        undone = await self._client.undo(change.write)
        assert undone.index is not None

        def around(index: int) -> list[dict[str, str]]:
            return [timeline.at(it).state.values(_PREFIX) for it in (index - 1, index)]

        original, written = around(change.index)
        found, result = around(undone.index)
        mistake = None
        for key in _KEYS:
            is_written = original.get(key) != written.get(key)
            expected = original if is_written else found
            if result.get(key) != expected.get(key) or (
                is_written and found.get(key) != written.get(key)
            ):
                mistake = f"reverting {original} -> {written} made {found} -> {result}"
        self._judge(timeline, "an undo", mistake)

    async def _erase(self, timeline: Timeline) -> None:
        key = self._user.rng.choice(_KEYS)
        index = await self._client.erase_history(key)
        changes = (await self._client.history(key, level="none")).changes
        left = [it for it in changes if it.index < index]
        self._judge(timeline, "an erasure", f"{left[0]} is left" if left else None)

    async def _drop(self, _: Timeline) -> None:
        await self._client.drop_history(self._user.rng.choice((OWN, _PREFIX)))
