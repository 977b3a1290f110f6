"""
Clients that make conditional writes without a pause, so that nodes batch them.

Each client increments a counter in its own key, and nobody else writes that key. So its
condition must always hold, whatever is batched with it, retried, or sent to another
node.
"""

from collections import Counter
from threading import Event, Thread
from traceback import format_exc
from typing import TYPE_CHECKING, Self

from hraftd.client.blocking import Client
from hraftd.client.transactions import Absent, HasValue, Set
from tests.tools.processes import DEADLINE, until

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.tools.nodes import NodeProcess


class Counters:
    """A context manager that runs several clients in threads, and checks them."""

    def __init__(self, nodes: Sequence[NodeProcess], number: int = 6) -> None:
        self._addresses = [node.http for node in nodes]
        self._stopping = Event()
        #: For each key, the indexes at which the values 1, 2, 3 and so on were written.
        self._indexes: dict[str, list[int]] = {f"count/{n}": [] for n in range(number)}
        self._errors: list[str] = []
        self._threads = [Thread(target=self._run, args=(key,)) for key in self._indexes]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, error: object, *_: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()
        assert not self._errors, self._errors[0]
        if error is None:
            self._check()

    def _run(self, key: str) -> None:
        indexes = self._indexes[key]
        try:
            with Client(self._addresses, timeout=DEADLINE) as client:
                while not self._stopping.is_set():
                    count = len(indexes)
                    condition = HasValue(key, str(count)) if count else Absent(key)
                    ran = client.transact([condition], [Set(key, str(count + 1))])
                    assert ran.succeeded, f"{key} is no longer {count}"
                    indexes.append(ran.index)
                    client.set(f"{key}/alive", "", ttl=3600)
                    assert client.delete(f"{key}/alive")
        except Exception:
            self._errors.append(format_exc())

    def _check(self) -> None:
        with Client(self._addresses, timeout=DEADLINE) as client:
            items = list(client.items("count/", level="linearizable"))
        for indexes in self._indexes.values():
            assert indexes == sorted(set(indexes))
        assert {item.key: (item.value, item.index) for item in items} == {
            key: (str(len(indexes)), indexes[-1])
            for key, indexes in self._indexes.items()
        }

    @property
    def shared_indexes(self) -> int:
        """How many indexes were given to more than one transaction."""
        counts = Counter(i for each in self._indexes.values() for i in list(each))
        return sum(count > 1 for count in counts.values())

    def until_batched(self) -> None:
        """Wait until some more transactions have shared an entry."""
        enough = self.shared_indexes + 5
        until(
            lambda: self._errors or self.shared_indexes >= enough,
            "more transactions are batched",
        )
