"""Which entries compaction keeps, however they are spread over rows."""

import sqlite3
from contextlib import closing
from itertools import accumulate, pairwise, product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hraftd.common.encoding.entries import encode_payload
from hraftd.common.tuning import Tuning
from hraftd.raft.messages import Entry
from hraftd.storage import log_table
from hraftd.storage.tables import Meta, create_tables


@pytest.mark.medium
@settings(deadline=None)
@given(
    # The size of each entry, grouped by the batches in which they are saved.
    batches=st.lists(st.lists(st.integers(0, 40), min_size=1, max_size=6), min_size=1),
    begins_at=st.integers(1, 5),
    behind=st.integers(0, 8),
    trailing_entries=st.integers(0, 20),
    trailing_bytes=st.integers(0, 300),
)
def test_compaction_keeps_the_latest_entries_within_the_count_and_byte_limits(
    batches: list[list[int]],
    begins_at: int,
    behind: int,
    trailing_entries: int,
    trailing_bytes: int,
) -> None:
    entries: list[Entry] = []
    with closing(sqlite3.connect(":memory:")) as connection:
        for statement in create_tables(Meta("node0")):
            connection.execute(*statement)
        for sizes in batches:
            next_index = begins_at + len(entries)
            saved = [
                Entry(index, 1, bytes(size))
                for index, size in enumerate(sizes, next_index)
            ]
            for statement in log_table.insert_entries(saved):
                connection.execute(*statement)
            entries += saved
        last_index = max(begins_at - 1, entries[-1].index - behind)
        first = log_table.first_to_keep(
            connection, last_index, trailing_entries, trailing_bytes
        )
    kept = [entry for entry in entries if entry.index <= last_index]
    kept = kept[max(0, len(kept) - trailing_entries) :]
    while sum(len(encode_payload(entry.payload)) for entry in kept) > trailing_bytes:
        del kept[0]
    assert first == (kept[0].index if kept else last_index + 1)


@pytest.mark.parametrize("row_sizes", [[], [1], [3, 1, 2], [1, 1, 4, 1]])
def test_start_loads_the_latest_rows_that_fit_and_all_uncommitted_entries(
    row_sizes: list[int],
) -> None:
    payload, first_index = bytes(50), 1000
    entry_bytes = len(encode_payload(payload)) + log_table._LOADED_ENTRY_BYTES
    starts = [*accumulate(row_sizes, initial=first_index)]
    indexes = range(first_index, starts[-1])
    with closing(sqlite3.connect(":memory:")) as connection:
        for statement in create_tables(Meta("node0")):
            connection.execute(*statement)
        for start, stop in pairwise(starts):
            row = [Entry(index, 1, payload) for index in range(start, stop)]
            for statement in log_table.insert_entries(row):
                connection.execute(*statement)
        for committed, room, spare in product(
            range(first_index - 1, indexes.stop), range(len(indexes) + 2), [0, -1]
        ):
            limit = max(room * entry_bytes + spare, 0)
            fitting = [it for it in starts if (starts[-1] - it) * entry_bytes <= limit]
            needed = max(start for start in starts if start <= committed + 1)
            first = log_table.first_to_load(connection, indexes, committed, limit)
            assert first == min(needed, *fitting), (committed, limit)


@pytest.mark.parametrize("stops_at_zero", [False, True])
def test_rows_are_read_together_whatever_sqlite_does_with_zero_bytes(stops_at_zero):
    entries = tuple(Entry(it, 1, b"\xff\0\n" * it) for it in range(1, 7))
    with closing(sqlite3.connect(":memory:")) as connection:
        for statement in create_tables(Meta("node0")):
            connection.execute(*statement)
        for statement in log_table.insert_entries(entries, row_bytes=8):
            connection.execute(*statement)
        if stops_at_zero:
            connection.create_aggregate("group_concat", 2, OldGroupConcat)
        assert log_table.read_entries(connection, 2, 6, 999, Tuning()) == entries[1:]


class OldGroupConcat(list):
    def step(self, part, separator):
        self.append(part.encode() + separator if isinstance(part, str) else part)

    def finalize(self):
        joined = b"".join(self)
        return joined.partition(b"\0")[0] if b"\0" in joined else joined[:-1].decode()
