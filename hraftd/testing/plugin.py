"""
The pytest fixtures, and the setting ``hraftd_shared_store``.

When hraftd is installed, pytest imports this module for every test suite, so all other
imports are deferred until a fixture or the setting is used.

The nodes run in a helper process, which starts with the first test that needs one and
exits when pytest does, even if pytest is killed. ``monkeypatch.undo()`` leaves the
fixtures' variables in place. Each pytest-xdist worker has its own helper process.
"""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from hraftd.client.blocking import Client
    from hraftd.testing.controller import Controller

#: The import path before pytest adds the suite's directories, whose modules could
#: shadow those that a node needs.
_IMPORT_PATH = [os.path.abspath(entry) for entry in sys.path]

_SETTING = "hraftd_shared_store"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Declare the setting."""
    summary = "start one hraftd store before any import, and empty it between tests"
    parser.addini(_SETTING, summary, type="bool", default=False)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Start the shared store, before conftest.py or pytest-django imports anything."""
    if early_config.getini(_SETTING):
        from hraftd.testing.shared_store import install

        install(early_config, _IMPORT_PATH)


def pytest_sessionstart(session: pytest.Session) -> None:
    """Refuse to collect tests that would miss the shared store."""
    if session.config.getini(_SETTING):
        from hraftd.testing.shared_store import check_installed

        check_installed(session.config)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Keep the test's other fixtures from real clusters too, whatever their order."""
    if "_hraftd_controller" not in getattr(item, "fixturenames", ()):
        return (yield)
    from hraftd.common.isolation import isolated

    with isolated(None):
        return (yield)


@pytest.fixture(scope="session")
def _hraftd_controller() -> Iterator[Controller]:
    from hraftd.testing.controller import Controller

    controller = Controller(_IMPORT_PATH)
    try:
        yield controller
    finally:
        controller.close()


@pytest.fixture
def hraftd_endpoint(
    _hraftd_controller: Controller, monkeypatch: pytest.MonkeyPatch
) -> Iterator[str]:
    """
    Run an empty hraftd store for this test, and return its ``host:port``.

    During the test ``HRAFTD_ENDPOINTS`` is set to this address, and all other
    ``HRAFTD_`` variables are unset, so ``Client.from_env()`` and the ``hraftd`` command
    connect to this store, even after ``monkeypatch.undo()``. An earlier client, which
    could reach a real cluster, raises ``RuntimeError``.
    """
    from hraftd.common.environment import ENDPOINTS
    from hraftd.common.isolation import isolated
    from hraftd.testing.controller import HostError

    def unset_variables() -> None:
        for name in list(os.environ):
            if name.startswith("HRAFTD_"):
                monkeypatch.delenv(name)

    def undo_other_patches() -> None:
        pytest.MonkeyPatch.undo(monkeypatch)
        unset_variables()
        monkeypatch.setenv(ENDPOINTS, endpoint)

    unset_variables()
    try:
        endpoint = _hraftd_controller.start_node()
    except HostError as error:
        message = f"cannot start a hraftd node for this test: {error}"
        raise pytest.fail.Exception(message, pytrace=False) from None
    monkeypatch.setenv(ENDPOINTS, endpoint)
    # A plain undo() would point the test at the developer's real cluster. A separate
    # MonkeyPatch is not enough, because the test's may hold the real values too.
    with pytest.MonkeyPatch.context() as patches, isolated(endpoint):
        patches.setattr(monkeypatch, "undo", undo_other_patches)
        yield endpoint
    _hraftd_controller.stop_node()


@pytest.fixture
def hraftd_client(hraftd_endpoint: str) -> Iterator[Client]:
    """Return a blocking client for an empty hraftd store private to this test."""
    from hraftd.client.blocking import Client

    with Client(hraftd_endpoint, wait_for_nodes=False) as client:
        yield client
