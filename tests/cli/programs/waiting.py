"""The type of the ``hraftd`` fixture, and a look at a lock's queue."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.client.blocking import Client
    from tests.cli import real

if TYPE_CHECKING:
    Hraftd = Callable[..., real.Process]


def waiters(client: Client, key: str) -> list[str]:
    """Return the keys of the programs that wait for a lock."""
    keys = [item.key for item in client.list().items]
    return [other for other in keys if key in other and other != key]
