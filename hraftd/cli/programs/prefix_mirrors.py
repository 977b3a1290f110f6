"""
Follows several prefixes, and reads them as they were at one index.

Each prefix has its own mirror, so a user needs no rights beyond those prefixes. The
mirrors load and catch up concurrently.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import field, frozen
from twisted.internet.defer import Deferred, DeferredList, FirstError, gatherResults

from hraftd.client import Compacted, Unavailable
from hraftd.client.mirroring.state import MirrorState
from hraftd.client.mirrors import Mirror
from hraftd.client.responses import Page, pages
from hraftd.client.transport.waiters import sleep

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence

    from twisted.python.failure import Failure

    from hraftd.client import Client

#: How many indexes are tried if the nodes have forgotten one, as after a restore.
_ATTEMPTS = 3

#: Seconds between two checks that the cluster still answers, while the keys load.
_PROBE_INTERVAL = 2.0


@frozen
class State:
    """The keys under all prefixes at one index, which is ``None`` if from a cache."""

    keys: MirrorState = field(repr=False)
    cluster: str | None = None
    index: int | None = None


async def _concurrently[T](work: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Return all results, or raise the first error and cancel the rest."""
    running = [Deferred.fromCoroutine(it) for it in work]
    try:
        return await gatherResults(running, consumeErrors=True)
    except FirstError as error:
        for other in running:
            other.cancel()
        error.subFailure.raiseException()


def _without_locks(page: Page) -> dict[str, str]:
    return {item.key: item.value for item in page.items if item.ephemeral != "lock"}


class _PrefixMirror(Mirror):
    """A mirror without locks, whose cache is shared with those of other prefixes."""

    def __init__(
        self,
        client: Client,
        prefix: str,
        on_news: Callable[[bool], object],
        on_denial: Callable[[], object],
    ) -> None:
        super().__init__(client.watch(prefix, resync=True), None)
        self.skip_locks()
        self._on_news = on_news
        self._on_denial = on_denial
        self._is_in_background = False

    async def run(self, *, has_cache: bool) -> None:
        """Follow the keys until the mirror closes, and load them first if necessary."""
        self._is_in_background = True
        self._is_required = not has_cache
        await self.fill()
        await self.follow(self._notify)

    async def _load(self) -> None:
        if not self._is_in_background:
            await super()._load()

    async def _discard_cache(self) -> None:
        self._on_denial()

    def _update(self) -> bool:
        was_loaded = self._index is not None
        has_changed = super()._update()
        if self._is_in_background and self._index is not None:
            self._on_news(has_changed or not was_loaded)
        return has_changed


class PrefixMirrors:
    """The mirrors of one command."""

    def __init__(
        self,
        client: Client,
        prefixes: Sequence[str],
        on_news: Callable[[bool], object],
        on_denial: Callable[[], object],
    ) -> None:
        """
        Prepare the mirrors.

        :param on_news: called after a node's message, with whether keys have changed.
        :param on_denial: called if the cluster denies access.
        """
        self._client = client
        self._mirrors = [
            _PrefixMirror(client, prefix, on_news, on_denial)
            for prefix in dict.fromkeys(prefixes)
        ]

    @property
    def is_denied(self) -> bool:
        """Whether the cluster is denying access to a prefix."""
        return any(mirror._refusal is not None for mirror in self._mirrors)

    @property
    def is_loaded(self) -> bool:
        """Whether every prefix has been loaded from the cluster."""
        return all(mirror._index is not None for mirror in self._mirrors)

    async def load(self) -> None:
        """Wait for any number of keys, for as long as the cluster answers."""

        async def keep_probing() -> None:
            while True:
                await sleep(self._client._session.reactor, _PROBE_INTERVAL)
                await self.probe(None)

        filling = _concurrently(mirror.fill() for mirror in self._mirrors)
        both: list[Deferred[Any]] = [
            Deferred.fromCoroutine(filling),
            Deferred.fromCoroutine(keep_probing()),
        ]
        try:
            await DeferredList(
                both, fireOnOneCallback=True, fireOnOneErrback=True, consumeErrors=True
            )
        except FirstError as error:
            error.subFailure.raiseException()
        finally:
            for running in both:
                running.cancel()

    def follow(self, on_lost: Callable[[Failure], object], *, has_cache: bool) -> None:
        """
        Follow the keys in the background, even if they could not be loaded yet.

        :param has_cache: whether any refusal but a denial counts as an outage.
        """
        for mirror in self._mirrors:
            Deferred.fromCoroutine(mirror.run(has_cache=has_cache)).addErrback(on_lost)

    async def close(self) -> None:
        """Stop following the keys."""
        for mirror in self._mirrors:
            await mirror.close()

    async def probe(self, timeout: float | None) -> None:
        """Raise unless the cluster answers a read that returns no keys."""
        prefix = self._mirrors[0]._prefix
        last = f"{prefix}\U0010ffff"
        await self._client.list(
            prefix, after=last, limit=1, level="linearizable", timeout=timeout
        )

    async def read_one_page(self) -> State | None:
        """
        Return the keys if a single response has them all, without loading the mirrors.

        A mirror opens a watch, whose imports take a sixth of a short command's time.
        """
        if len(self._mirrors) > 1:
            return None
        try:
            page = await self._list(self._mirrors[0])
        except Unavailable:
            # Large values may take too long on a slow link, where a mirror succeeds.
            return None
        if page.more:
            return None
        return State(MirrorState(_without_locks(page)), index=page.index)

    async def _list(
        self, mirror: Mirror, after: str | None = None, at: Page | None = None
    ) -> Page:
        limit = self._client._session.page_keys
        return await self._client.list(
            mirror._prefix, after=after, at=at, limit=limit, level="linearizable"
        )

    async def one_state(self) -> State:
        """Return the keys at the latest index that any mirror has reached."""
        if not self.is_loaded:
            raise Unavailable("the keys have not been loaded yet")
        for _ in range(_ATTEMPTS):
            newest = max(self._mirrors, key=lambda mirror: mirror._index or 0)
            at = Page(newest._index or 0, (), more=True, cluster=newest._cluster)
            try:
                layers = await _concurrently(self._at(it, at) for it in self._mirrors)
            except Compacted:
                continue
            keys = {key: value for layer in layers for key, value in layer.items()}
            return State(MirrorState(keys), at.cluster, at.index)
        raise Unavailable("the nodes no longer know one state of all the prefixes")

    async def _at(self, mirror: Mirror, at: Page) -> Mapping[str, str]:
        """Return a prefix's keys at an index that its mirror has not yet passed."""
        keys = mirror._now()
        if (mirror._index, mirror._cluster) == (at.index, at.cluster):
            return keys.as_dict()
        await mirror.wait_for(at.index)
        if mirror._now() is keys and mirror._cluster == at.cluster:
            return keys.as_dict()
        # The mirror's changes may be later than the index.
        listed: dict[str, str] = {}
        async for page in pages(lambda after: self._list(mirror, after, at)):
            listed |= _without_locks(page)
        return listed
