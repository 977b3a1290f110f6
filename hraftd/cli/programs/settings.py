"""
The settings that ``run`` and ``render`` read: one state of some prefixes' keys.

Consul's folders and the keys of locks and semaphores are not settings. Other keys that
expire are, because a program should see a temporary override, and a template the
servers that are present.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from hraftd.cli.programs.debounce import Debouncer
from hraftd.cli.programs.etcd_keys import real_name, real_value, stored_prefix
from hraftd.client import Unavailable
from hraftd.common.prefixes import complete_prefix
from hraftd.common.timeouts import with_timeout

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Collection, Mapping, Sequence

    from twisted.internet.interfaces import IDelayedCall
    from twisted.python.failure import Failure

    from hraftd.client import Client

#: The first and the longest pause before a retry, in seconds.
_FIRST_RETRY = 1.0
_LONGEST_RETRY = 30.0


class UnusableKeys(Exception):
    """The keys cannot serve as settings. The message never includes their values."""


def _as_written(stored: Mapping[str, str]) -> dict[str, str]:
    """Return the settings as their writers see them, whichever store they come from."""
    settings = {}
    for key, text in stored.items():
        name = real_name(key)
        try:
            value = real_value(key, text)
        except UnicodeDecodeError:
            raise UnusableKeys(
                f"the value of {name!r} is binary; store it as base64, or choose a "
                "prefix that leaves it out"
            ) from None
        is_folder = name.endswith("/") and not value
        if not is_folder:
            settings[name] = value
    return settings


class Settings:
    """
    Mirrors some prefixes.

    :ivar changes: ends a wait after each burst of changes, and when a retry is due.
    """

    def __init__(
        self,
        client: Client,
        options: Namespace,
        prefixes: Sequence[str],
        optional: Collection[str] = (),
    ) -> None:
        """:param optional: the ``prefixes`` that may be empty in any case."""
        self._client = client
        self._options = options
        self._prefixes = [
            stored_prefix(complete_prefix(typed, is_literal=options.literal))
            for typed in prefixes
        ]
        self._may_be_empty = {
            prefix
            for prefix, typed in zip(self._prefixes, prefixes, strict=True)
            if options.allow_empty or typed in optional
        }
        self._mirrors = [
            client.mirror(prefix, on_change=lambda _: None, cache=options.cache)
            for prefix in self._prefixes
        ]
        for mirror in self._mirrors:
            mirror.skip_locks()
        self.changes = Debouncer(options.reactor, options.debounce)
        self._retry: IDelayedCall | None = None
        self._retry_seconds = _FIRST_RETRY

    async def start(self, on_lost: Callable[[Failure], object]) -> None:
        """
        Load the keys, and follow their changes.

        :param on_lost: called if a mirror stops for good, as when access is revoked.
        """
        options = self._options
        # A service is often started at the same time as its cluster.
        self._client._session.wait_for_nodes = True
        end = options.reactor.seconds() + options.timeout
        if options.cache is None:
            # Unlike a mirror, this reports why no node can be reached.
            await self._client.status()
            left = max(end - options.reactor.seconds(), 0)
            filling = Deferred.fromCoroutine(self._fill())
            if not await with_timeout(options.reactor, left, filling, lambda: False):
                seconds = options.timeout
                raise Unavailable(f"timed out reading the keys after {seconds:g} s")
        else:
            await self._fill()
        for mirror in self._mirrors:
            Deferred.fromCoroutine(mirror.follow(self._record)).addErrback(on_lost)

    async def _fill(self) -> bool:
        # One at a time, so that each finds a cache file of its own.
        for mirror in self._mirrors:
            await mirror.fill()
        return True

    async def _record(self, _: object) -> None:
        self.changes.record()

    async def close(self) -> None:
        """Stop following the keys, and finish writing any cache."""
        self.cancel_retry()
        for mirror in self._mirrors:
            await mirror.close()

    def retry_later(self) -> None:
        """Make :attr:`changes` fire after a backoff, even if no key changes."""
        seconds = self._retry_seconds
        self.cancel_retry()
        self._retry = self._options.reactor.callLater(seconds, self.changes.record)
        self._retry_seconds = min(2 * seconds, _LONGEST_RETRY)

    def cancel_retry(self) -> None:
        """Cancel any retry, and reset the backoff."""
        if self._retry is not None and self._retry.active():
            self._retry.cancel()
        self._retry_seconds = _FIRST_RETRY

    async def read(self) -> list[tuple[str, dict[str, str]]]:
        """
        Return each prefix with its settings, by their full keys.

        :raises UnusableKeys: if a prefix has none and may not be empty, or if the
            value of one of etcd's keys is binary.
        """
        layers = []
        for prefix, keys in zip(self._prefixes, await self._one_state(), strict=True):
            settings = _as_written(keys)
            if not (settings or prefix in self._may_be_empty):
                raise UnusableKeys(
                    f"there are no keys with the prefix {real_name(prefix)!r} "
                    "(--allow-empty accepts that)"
                )
            layers.append((real_name(prefix), settings))
        return layers

    async def _one_state(self) -> list[Mapping[str, str]]:
        """Return the mirrors' keys at one index, since a transaction may span them."""
        options = self._options
        end = options.reactor.seconds() + options.timeout
        while options.reactor.seconds() < end:
            states = [mirror._now() for mirror in self._mirrors]
            latest = max(mirror._index or 0 for mirror in self._mirrors)
            behind = [
                (mirror, state)
                for mirror, state in zip(self._mirrors, states, strict=True)
                if mirror._index is not None and mirror._index < latest
            ]
            for mirror, _ in behind:
                await mirror.wait_for(latest)
            if all(mirror._now() is state for mirror, state in behind):
                return [state.as_dict() for state in states]
        raise Unavailable("the keys under several prefixes keep changing")
