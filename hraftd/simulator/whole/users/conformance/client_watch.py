"""The client's watches and mirrors, compared with a round's model."""

from __future__ import annotations

from typing import TYPE_CHECKING, Self

from hraftd.client import Closed, Compacted
from hraftd.simulator.whole.situations import Situation
from hraftd.simulator.whole.users.conformance.key_model import Event

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hraftd.client.watching import Watch
    from hraftd.simulator.whole.users.conformance.key_model import KeyModel
    from hraftd.simulator.whole.users.conformance.rounds import Round


class ModelMirror:
    """A mirror of some of a round's keys."""

    def __init__(self, round_: Round, model: KeyModel) -> None:
        self._round = round_
        self._model = model
        self._prefix = round_.one_of(round_.prefix, model.any_prefix())
        self._mirror = round_.user.client.mirror(self._prefix, on_change=self._changed)
        self._reported: dict[str, str] = {}

    @classmethod
    async def start(cls, round_: Round, model: KeyModel) -> Self:
        self = cls(round_, model)
        round_.resources.callback(self._mirror.close)
        round_.expect_error(RuntimeError, lambda: len(self._mirror))
        for _ in range(round_.one_of(1, 2)):
            await self._mirror.start()
        self._changed(self._mirror)
        return self

    def _changed(self, contents: Mapping[str, str]) -> None:
        self._reported = dict(contents.items())

    async def check(self) -> None:
        """Check that the mirror has a write once it has been waited for."""
        round_ = self._round
        model = self._model
        await self._mirror.wait_for(model.index)
        expected = {key: model.keys[key].value for key in model.listed(self._prefix)}
        round_.expect(f"a mirror at {model.index}", dict(self._mirror), expected)
        await round_.user.sleep(0)
        round_.expect("a mirror's on_change", self._reported, expected)

    async def close(self) -> None:
        await self._mirror.close()
        self._round.expect_error(Closed, lambda: dict(self._mirror))
        self._round.expect(
            "a closed mirror's is_current", self._mirror.is_current, False
        )


async def check_watch(round_: Round, model: KeyModel) -> None:
    """Check a watch from an earlier index, or from an index of another cluster."""
    prefix = round_.one_of(round_.prefix, model.any_prefix())
    after = round_.rng.choice(model.events).at - round_.one_of(0, 1)
    resyncs = round_.chance(0.6)
    is_foreign = round_.chance(0.3)
    watch = round_.user.client.watch(
        prefix,
        after=after,
        cluster="another" if is_foreign else None,
        resync=resyncs,
        reconnect_timeout=5,
    )
    round_.resources.callback(watch.close)
    events: list[Event] = []
    resynced: list[int] = []
    following = round_.spawn(_follow(round_, watch, events, resynced))
    changes = [e for e in model.events if e.at > after and e.key.startswith(prefix)]
    keys = [
        Event(model.keys[k].changed_at, k, model.keys[k].value)
        for k in model.listed(prefix)
    ]

    def is_complete() -> bool:
        if resynced:
            return len(events) >= len(keys)
        return not is_foreign and len(events) >= len(changes)

    await round_.eventually("watch", lambda: following or is_complete())
    if following:
        may_fail = isinstance(following[0], Compacted) and not resyncs
        round_.require_if_calm(may_fail, f"a watch ended with {following[0]!r}")
    elif resynced:
        round_.user.count(Situation.RESYNC)
        round_.require(resynced[-1] >= model.index, f"resynced at {resynced}")
        found = sorted(event[1:] for event in events)
        round_.expect("a resync", found, sorted(event[1:] for event in keys))
    else:
        model.check_events(events, prefix, after, model.index)
        last = max((event.at for event in events), default=after)
        round_.require((watch.index or 0) >= last, f"{watch.index} is before {last}")


async def _follow(
    round_: Round, watch: Watch, events: list[Event], resynced: list[int]
) -> None:
    async with watch:
        async for change in watch:
            if change.kind == "resync":
                resynced.append(change.index)
                events.clear()
                continue
            round_.expect(
                change, change.kind, "delete" if change.value is None else "set"
            )
            events.append(Event(change.index, change.key, change.value))
