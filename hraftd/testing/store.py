"""
A store that keeps its address from one test to the next, for any test runner.

Starting the store does not import the client, because a suite may have yet to call
``gevent.monkey.patch_all()``.
"""

from __future__ import annotations

import os
import sys
from contextlib import ExitStack
from typing import TYPE_CHECKING, Self

from hraftd.common.environment import ENDPOINTS, TEST_STORE
from hraftd.common.isolation import isolated
from hraftd.testing.controller import Controller

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

_FORKED = (
    "cannot clear a TemporaryStore in a forked process, because other processes' tests "
    "use the same store; run the tests without --parallel, or give each worker its own "
    "store by calling multiprocessing.set_start_method('spawn', force=True) in the "
    "module that starts the store"
)


def replace_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """Replace all ``HRAFTD_`` environment variables, and return the previous ones."""
    names = [name for name in os.environ if name.startswith("HRAFTD_")]
    previous = {name: os.environ.pop(name) for name in names}
    os.environ.update(variables)
    return previous


def direct_clients_to(endpoint: str) -> dict[str, str]:
    """Make clients use a test store from now on; return the previous variables."""
    return replace_variables({ENDPOINTS: endpoint, TEST_STORE: endpoint})


class TemporaryStore:
    """
    A context manager that runs an empty in-memory store in another process.

    Inside the block, ``HRAFTD_ENDPOINTS`` is the store's address, and the other
    ``HRAFTD_`` variables are unset. ``Client.from_env()`` and the ``hraftd`` command
    use the store even if the program sets them again. An earlier client, which could
    reach a real cluster, raises ``RuntimeError``. If the block never ends, the store
    stops when the program exits.

    :ivar endpoint: the store's ``host:port``, once the block has begun.
    """

    endpoint: str

    def __init__(self, *, _import_path: Sequence[str] = ()) -> None:
        self._import_path = [os.path.abspath(it) for it in _import_path or sys.path]

    def __enter__(self) -> Self:
        self._pid = os.getpid()
        self._controller = Controller(self._import_path)
        self.endpoint = self._controller.start_node()
        self._variables = direct_clients_to(self.endpoint)
        self._isolation = ExitStack()
        self._isolation.enter_context(isolated(self.endpoint))
        return self

    def __exit__(self, *_: object) -> None:
        self._isolation.close()
        self._controller.close()
        replace_variables(self._variables)

    def clear(self) -> None:
        """
        Delete all keys, including locks and etcd's keys and leases, and kept prefixes.

        This process stops renewing its ``present`` keys. Mirrors of the blocking and
        asyncio clients are empty when this returns, and a blocking mirror's
        ``on_change`` has finished. A Twisted client's mirror catches up once its
        reactor runs.

        :raises Unavailable: if the store has stopped, or a mirror is stuck.
        :raises RuntimeError: in a process that was forked after the store started,
            because it would delete the keys of other processes' tests.
        """
        if os.getpid() != self._pid:
            raise RuntimeError(_FORKED)
        from hraftd.testing.clearing import clear

        clear(self.endpoint)
