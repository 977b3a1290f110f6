"""
A process with a storage, for tests that kill it.

``python -m tests.tools.storage_process TASK DATA_DIR`` reports its progress on standard
output, line by line. It runs the real reactor.
"""

import sys
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.internet.task import react

from hraftd.interfaces import StorageError
from hraftd.raft.messages import Entry, HardState
from hraftd.storage.sqlite_storage import SqliteStorage


def say(*words: object) -> None:
    """Print and flush, so that nothing is lost if the process is killed."""
    print(*words, flush=True)


def entry_of_term(term: int) -> Entry:
    """Return the entry that :func:`save_forever` saves together with a term."""
    return Entry(term, term, b"x" * (term % 5000))


async def save_forever(storage: SqliteStorage) -> None:
    """Save a term, a vote and an entry, again and again, until killed."""
    term = storage.load().hard_state.current_term
    while True:
        term += 1
        await storage.save(HardState(term, f"node{term}"), [entry_of_term(term)])
        say("saved", term)


async def try_to_load(storage: SqliteStorage) -> None:
    """Load the storage, or say why not."""
    try:
        storage.load()
    except StorageError as error:
        say("refused:", error)


TASKS = {"save": save_forever, "load": try_to_load}


def main(reactor: object, task: str, data_dir: str) -> Deferred[None]:
    storage = SqliteStorage(Path(data_dir), "node0", reactor)
    return Deferred.fromCoroutine(TASKS[task](storage))


if __name__ == "__main__":
    react(main, sys.argv[1:])
