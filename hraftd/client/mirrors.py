"""Mirrors: local copies of keys, which follow their changes."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from inspect import isawaitable
from typing import TYPE_CHECKING, Any, TypeAlias

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger

from hraftd.client.errors import Closed

if TYPE_CHECKING:
    from collections.abc import Awaitable

    from hraftd.client.watching import Watch

#: Called with a mirror that has changed. May return something to await.
OnChange: TypeAlias = Callable[[Any], object]

#: How errors are reported that have no caller to go to.
CALLBACK_FAILED = "Unhandled error in a mirror's on_change"
MIRROR_FAILED = "A mirror has stopped following changes"

_log = Logger()


class Mirrored(Mapping[str, str]):
    """
    Keys and their values, read without asking a node.

    Once it cannot follow the changes any more, it raises the reason instead.
    """

    @abstractmethod
    def _now(self) -> dict[str, str]:
        """Return all keys. They are replaced, and never changed, for other threads."""

    def __getitem__(self, key: str) -> str:
        return self._now()[key]

    def __iter__(self) -> Iterator[str]:
        return iter(self._now())

    def __len__(self) -> int:
        return len(self._now())

    def items(self) -> ItemsView[str, str]:
        """Return all keys with their values, as they are now."""
        return self._now().items()

    def values(self) -> ValuesView[str]:
        """Return all values, as they are now."""
        return self._now().values()


class Mirror(Mirrored):
    """
    A local copy of keys; made by ``Client.mirror`` for ``async with``.

    :ivar on_change: called after each change of a value.
    """

    def __init__(self, watch: Watch, on_change: OnChange | None) -> None:
        self._watch = watch
        watch.lists_first = True
        self.on_change = on_change
        self._values: dict[str, str] = {}
        self._error: Exception | None = RuntimeError(
            "a mirror has keys only inside its with block"
        )

    def _now(self) -> dict[str, str]:
        if self._error is not None:
            raise self._error
        return self._values

    def __repr__(self) -> str:
        return f"<mirror of {self._error or self._values!r}>"

    async def __aenter__(self) -> Mirror:
        await self.fill()
        following = Deferred.fromCoroutine(self.follow(self._notify))
        following.addErrback(lambda failure: _log.failure(MIRROR_FAILED, failure))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def fill(self) -> None:
        """Wait for the keys that there are."""
        await self._watch.arrived()
        self._update()
        self._error = None

    async def follow(self, notify: Callable[[OnChange], Awaitable[object]]) -> None:
        """
        Apply changes until the mirror is closed.

        :param notify: calls ``on_change`` where the program expects it.
        :raises Exception: whatever else ends it. Reading a key then raises the same
            error, so that the program never takes old values for current ones.
        """
        try:
            while True:
                await self._watch.arrived()
                if self._update() and self.on_change is not None:
                    await notify(self.on_change)
        except (StopAsyncIteration, CancelledError, Closed):
            self.close()
        except Exception as error:
            self.close()
            self._error = error
            raise

    def close(self) -> Deferred[None]:
        """Follow the changes no more."""
        self._error = Closed("the mirror is closed")
        return self._watch.close()

    def is_shutdown(self, error: BaseException) -> bool:
        """Return whether ``on_change`` failed only because the block has ended."""
        return isinstance(error, Closed) and self._watch.is_closed

    def _update(self) -> bool:
        """Take all changes that have arrived, and return whether any value changed."""
        values = self._values.copy()
        while (event := self._watch.take()) is not None:
            if event.kind == "resync":
                values.clear()
            elif event.value is None:
                values.pop(event.key, None)
            else:
                values[event.key] = event.value
        before, self._values = self._values, values
        return values != before

    async def _notify(self, on_change: OnChange) -> None:
        """Call ``on_change``, and report its error as Twisted reports any other."""
        try:
            if isawaitable(result := on_change(self)):
                await result
        except Exception as error:
            if not self.is_shutdown(error):
                _log.failure(CALLBACK_FAILED)
