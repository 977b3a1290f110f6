"""
The settings that ``run`` and ``render`` read: one state of some prefixes' keys.

Consul's folders and the keys of locks and semaphores are not settings. Other keys that
expire are, because a program should see a temporary override, and a template the
servers that are present.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.cli.programs.debounce import Debouncer
from hraftd.cli.programs.etcd_keys import real_name, real_value, stored_prefix
from hraftd.cli.programs.prefix_mirrors import PrefixMirrors, State
from hraftd.cli.programs.settings_cache import SettingsFile, under
from hraftd.client import HraftdError
from hraftd.client.mirroring.cache import MirrorCache
from hraftd.client.mirrors import _is_denial
from hraftd.common.prefixes import complete_prefix

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Collection, Mapping, Sequence

    from twisted.internet.interfaces import IDelayedCall
    from twisted.python.failure import Failure

    from hraftd.client import Client

#: The first and the longest pause before a retry, in seconds.
_FIRST_RETRY = 1.0
_LONGEST_RETRY = 30.0

#: Seconds in which the cluster must answer a small read if there are cached keys.
_PROBE_SECONDS = 2.0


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
    :ivar cached: the state that the cache had at the start, if any.
    """

    def __init__(
        self,
        client: Client,
        options: Namespace,
        prefixes: Sequence[str],
        optional: Collection[str] = (),
        *,
        follows_changes: bool,
    ) -> None:
        """
        Prepare the mirrors and the cache.

        :param optional: the ``prefixes`` that may be empty in any case.
        :param follows_changes: whether the command needs more than the first state.
        """
        self._client = client
        self._follows_changes = follows_changes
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
        session = client._session
        self._cache = None
        if options.cache is not None:
            writer = session.endpoints.given, session.connections.authorization()
            file = SettingsFile(options.cache, self._prefixes, *writer)
            self._cache = MirrorCache(file, options.reactor)
        self.cached: State | None = None
        #: The latest state that was passed to :meth:`save`.
        self._accepted: State | None = None
        self._mirrors = PrefixMirrors(
            client, self._prefixes, self._record_news, self._discard_cache
        )
        self.changes = Debouncer(options.reactor, options.debounce)
        self._retry: IDelayedCall | None = None
        self._retry_seconds = _FIRST_RETRY

    async def start(self, on_lost: Callable[[Failure], object]) -> State:
        """
        Load the keys, or in an outage those of the cache, and follow their changes.

        :param on_lost: called if a mirror stops for good, as when access is revoked.
        """
        session = self._client._session
        # A service is often started at the same time as its cluster.
        session.wait_for_nodes = True
        cache = self._cache
        if cache is not None and (keys := cache.load()) is not None:
            self.cached = State(keys, cache.source_cluster)
        try:
            await self._probe()
            needs_mirrors = self._follows_changes or cache is not None
            if not needs_mirrors and (state := await self._mirrors.read_one_page()):
                return state
            await self._mirrors.load()
            # A mirror that is behind catches up only while it is followed.
            self._mirrors.follow(on_lost, has_cache=cache is not None)
            return await self._mirrors.one_state()
        except HraftdError as error:
            if _is_denial(error):
                self._discard_cache()
            elif cache is not None and self._options.signals.ending is None:
                cache.log_outage(error)
            if self.cached is None or self._options.signals.ending is not None:
                raise
        # The program now runs on that cluster's keys, as if it had read them.
        session.endpoints.pin.assume(self.cached.cluster)
        self._mirrors.follow(on_lost, has_cache=True)
        if self._mirrors.is_loaded:
            self.changes.record()
        return self.cached

    async def _probe(self) -> None:
        """Raise unless the cluster answers, and soon if there are cached keys."""
        if self.cached is None:
            await self._mirrors.probe(None)
            return
        try:
            await self._mirrors.probe(_PROBE_SECONDS)
        except HraftdError as error:
            pin = self._client._session.endpoints.pin
            if not (_is_denial(error) and pin.assume(self.cached.cluster)):
                raise
            # Ask the cache's own cluster: a rebuilt one lacks its users at first.
            await self._mirrors.probe(_PROBE_SECONDS)

    def _record_news(self, has_changed: bool) -> None:
        if self._accepted is not None:
            # The file may have been deleted, or a write may have failed.
            self.save(self._accepted)
        if has_changed and self._mirrors.is_loaded:
            self.changes.record()

    def save(self, state: State) -> None:
        """Put a state that has passed all checks into the cache, if there is one."""
        if self._cache is None or state.index is None:
            return
        self._accepted = state
        if not self._mirrors.is_denied:
            self._cache.save(state.keys, state.cluster, state.index)
            # The changes have been debounced already.
            self._cache.flush()

    def _discard_cache(self) -> None:
        self.cached = None
        if self._cache is not None:
            self._cache.discard()

    async def close(self) -> None:
        """Stop following the keys, and finish writing any cache."""
        self.cancel_retry()
        await self._mirrors.close()
        if self._cache is not None:
            await self._cache.flush()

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

    async def state(self) -> State:
        """Return the latest state. It is the cache's until the cluster has answered."""
        if self.cached is not None and not self._mirrors.is_loaded:
            return self.cached
        return await self._mirrors.one_state()

    def read(self, state: State) -> list[tuple[str, dict[str, str]]]:
        """
        Return each prefix with its settings, by their full keys.

        :raises UnusableKeys: if a prefix has none and may not be empty, or if the
            value of one of etcd's keys is binary.
        """
        layers = []
        for prefix in self._prefixes:
            settings = _as_written(under(prefix, state.keys.as_dict()))
            if not (settings or prefix in self._may_be_empty):
                raise UnusableKeys(
                    f"there are no keys with the prefix {real_name(prefix)!r} "
                    "(--allow-empty accepts that)"
                )
            layers.append((real_name(prefix), settings))
        return layers
