"""
What the pytest setting ``hraftd_shared_store`` turns on.

The store and its variables last until the process exits, as the imported application
does. Its threads and ``atexit`` handlers thus never see the developer's real cluster.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import pytest

from hraftd.common.environment import ENDPOINTS
from hraftd.common.isolation import isolated
from hraftd.testing.controller import HostError
from hraftd.testing.store import TemporaryStore, direct_clients_to

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

_PLUGIN = "hraftd-shared-store"

#: The process's store, which later calls of ``pytest.main`` use too.
_store: TemporaryStore | None = None


def _start_store(import_path: Sequence[str]) -> TemporaryStore:
    """Return the process's store, starting it if necessary."""
    global _store
    try:
        # Never exited: the host process stops when this one does.
        _store = _store or TemporaryStore(_import_path=import_path).__enter__()
    except HostError as error:
        raise pytest.UsageError(f"cannot start a hraftd node: {error}") from None
    return _store


class _Fixtures:
    """A plugin of its own, so that other suites do not get an autouse fixture."""

    def __init__(self, store: TemporaryStore) -> None:
        self._store = store

    @pytest.fixture(autouse=True)
    def _hraftd_empty_store(self) -> Iterator[None]:
        from hraftd.testing.clearing import clear

        # Unlike the store's method, this works under pytest-forked, whose children
        # run one at a time.
        clear(self._store.endpoint)
        # A client that was given other addresses at import is newer than the store.
        with isolated(self._store.endpoint):
            yield
        # The next test's fixtures of wider scope run before this one.
        clear(self._store.endpoint)

    @pytest.fixture
    def hraftd_endpoint(self) -> str:
        """Return the shared store's ``host:port``."""
        return self._store.endpoint


def install(config: pytest.Config, import_path: Sequence[str]) -> None:
    """Point the environment at the shared store, and add the fixtures that use it."""
    options = config.known_args_namespace
    if options.help or options.version:
        # pytest still imports conftest.py, but tolerates its errors. An invalid
        # address stops the application at once, where none would mean localhost.
        direct_clients_to("no store runs for --help")
        ignored = "ignore:could not load initial conftests:pytest.PytestConfigWarning"
        config.addinivalue_line("filterwarnings", ignored)
    else:
        store = _start_store(import_path)
        direct_clients_to(store.endpoint)
        config.pluginmanager.register(_Fixtures(store), _PLUGIN)


def check_installed(config: pytest.Config) -> None:
    """Raise ``UsageError`` unless ``Client.from_env()`` finds the shared store."""
    if _store is None or not config.pluginmanager.has_plugin(_PLUGIN):
        raise pytest.UsageError(
            "hraftd_shared_store needs the plugin to be loaded before conftest.py; "
            "replace its entry in pytest_plugins with the option -p hraftd"
        )
    if os.environ.get(ENDPOINTS) != _store.endpoint:
        raise pytest.UsageError(
            "hraftd_shared_store is on, but a plugin or conftest.py has changed "
            f"{ENDPOINTS}, so the tests could reach a real cluster; remove that change"
        )
