"""The backup file format: only complete, undamaged backups are accepted."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hraftd.common.backup_format import (
    MAX_CHUNK_BYTES,
    BackupDamaged,
    BackupReader,
    frame,
)
from tests.tools.backups import backup_of, header_of


def read(*parts: bytes) -> list[bytes]:
    reader = BackupReader()
    pieces = [piece for part in parts for piece in reader.feed(part)]
    reader.end()
    return pieces


@pytest.mark.medium
@given(
    pieces=st.lists(st.binary(min_size=1, max_size=50), min_size=1, max_size=5),
    cuts=st.lists(st.integers(0, 400), max_size=8),
)
def test_backup_is_parsed_correctly_regardless_of_chunking(
    pieces: list[bytes], cuts: list[int]
) -> None:
    whole = backup_of(*pieces)
    ends = sorted({0, *(cut for cut in cuts if cut < len(whole)), len(whole)})
    parts = [whole[a:b] for a, b in pairwise(ends)]
    assert read(*parts) == pieces


def test_backup_header_is_parsed_before_any_data_arrives() -> None:
    reader = BackupReader()
    header = header_of(b"some", b"pieces")
    assert reader.feed(header.encode()) == []
    assert reader.header == header
    assert not reader.is_complete


def test_backup_with_an_impossible_index_is_refused() -> None:
    """The checksum does not cover the header, and the cluster could not go back."""
    # An index must be below 10**17.
    with pytest.raises(BackupDamaged, match="header is corrupt"):
        read(backup_of(b"x").replace(b'"index": 42', b'"index": 1' + b"0" * 17))


@pytest.mark.parametrize("field", [b'"time": ', b'"clock": '])
def test_backup_with_a_negative_time_is_refused(field: bytes) -> None:
    with pytest.raises(BackupDamaged, match="header is corrupt"):
        read(backup_of(b"x").replace(field + b"0", field + b"-1"))


def test_flipped_bit_is_detected_unless_it_is_in_the_metadata() -> None:
    whole = backup_of(b"some", b"pieces")
    refused = 0
    for position in range(len(whole)):
        changed = bytearray(whole)
        changed[position] ^= 1
        try:
            assert read(bytes(changed)) == [b"some", b"pieces"]
        except BackupDamaged:
            refused += 1
    # The cluster name, the index and the term are not part of the state.
    assert refused > len(whole) - 60


def test_truncated_backup_or_trailing_data_is_rejected() -> None:
    whole = backup_of(b"some", b"pieces")
    for length in range(len(whole)):
        with pytest.raises(BackupDamaged):
            read(whole[:length])
    with pytest.raises(BackupDamaged, match="extra data after the end"):
        read(whole + b"x")
    with pytest.raises(BackupDamaged, match="extra data after the end"):
        read(whole, b"x")


@pytest.mark.parametrize(
    ("data", "sentence"),
    [
        (b"PK\x03\x04", "not a backup"),
        (b"hraftd backup 2\n", "not a backup"),
        (b"hraftd backup 1\n{}\n", "backup header is corrupt"),
        (b"hraftd backup 1\n[1, 2\n", "backup header is corrupt"),
        (b"hraftd backup 1\n" + b"[" * 5000, "backup header is corrupt"),
        (b"hraftd backup 1\n" + b"[" * 3000 + b"\n", "backup header is corrupt"),
        (header_of(b"x").encode() + bytes(4), "invalid chunk length"),
        (
            header_of(b"x").encode() + (MAX_CHUNK_BYTES + 1).to_bytes(4, "big"),
            "invalid chunk length",
        ),
        (header_of(b"x").encode() + frame(b"xy"), "digest does not match"),
    ],
)
def test_invalid_backup_is_rejected_without_waiting_for_more_data(
    data: bytes, sentence: str
) -> None:
    with pytest.raises(BackupDamaged, match=sentence):
        BackupReader().feed(data)
