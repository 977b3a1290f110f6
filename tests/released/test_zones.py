"""
Time zones, checksums by path and fingerprints of code that released versions have
stored for a replicated class must always stay usable.

``make_zones.py`` says how the data was made, and what is in it.
"""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from datetime import datetime, time
from enum import Enum
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from hraftd.replicated import command
from hraftd.replicated.checkpoints.codec import from_chunks
from hraftd.replicated.journal.batches import decode_header
from hraftd.replicated.testing import check_upgrade
from tests.released.inventory import Calendar
from tests.released.stored import (
    chunks_of,
    commands_of,
    expected,
    is_redacted,
    load,
    member_at,
    node,
)

if TYPE_CHECKING:
    from tests.tools.nodes import NodeProcess

__all__ = ["node"]

ARCHIVES = sorted(Path(__file__).parent.glob("*/zones.zip"))

NAMES = "zoned", "zoned.backup"


@pytest.fixture(params=ARCHIVES, ids=lambda archive: archive.parent.name)
def data(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """Return a folder, named after a version, with all the data that it left."""
    folder = tmp_path / request.param.parent.name
    shutil.unpack_archive(request.param, folder)
    return folder


def items_in(description: str) -> list[str]:
    """Split a long ``repr``, which pytest would take minutes to compare as one line."""
    return description.split("), ")


# What the archives contain.


@pytest.mark.medium
@pytest.mark.parametrize("name", NAMES)
def test_journal_has_format_3_and_fingerprints(data: Path, name: str) -> None:
    journal = load(chunks_of(data / name)).journal
    # The first byte of a chunk says whether more chunks follow.
    assert journal.checkpoint[0][1] == 3
    checkpoint = b"".join(journal.checkpoint)
    assert b"source-1 " in checkpoint
    zoned = b"".join(entry for entry in journal.entries if entry[0] == 3)
    is_complete = is_redacted(data / name)
    assert (b"after the checkpoint" in checkpoint) == is_complete
    assert (b"after the checkpoint" in zoned) != is_complete


@pytest.mark.medium
def test_log_has_calls_that_the_snapshot_lacks(data: Path) -> None:
    assert b"in the log" in b"".join(commands_of(data / "zoned").values())


# How the current code reads them.


@pytest.mark.medium
@pytest.mark.parametrize("name", NAMES)
def test_unchanged_class_gets_every_zone_and_fold(data: Path, name: str) -> None:
    calendar = check_upgrade(Calendar, data / name)
    assert items_in(repr(calendar)) == items_in(expected(data / name))
    assert "ZoneInfo(key='Europe/Berlin')" in repr(calendar)


@pytest.mark.medium
def test_checkpoint_with_inlined_parts_is_taken_apart(tmp_path: Path) -> None:
    """``make_inlined.py`` says how the data was made."""
    shutil.unpack_archive(Path(__file__).parent / "1.4.0" / "inlined.zip", tmp_path)
    backup = tmp_path / "inlined.backup"
    checkpoint = load(chunks_of(backup)).journal.checkpoint
    [recipes] = decode_header(next(from_chunks(checkpoint))).recipes.values()
    assert len(recipes) > 2
    assert items_in(repr(check_upgrade(Calendar, backup))) == items_in(expected(backup))


@dataclass
class WithEditedCommand(Calendar):
    hraftd_name = "Calendar"

    @command
    def plan(self, deliveries: dict[str, datetime], opens: time) -> int:
        self.deliveries.update(deliveries)
        self.opening_times.append(opens)
        return len(self.deliveries)


class NewerUnit(Enum):
    PIECE = "piece"
    CRATE = "box"


@dataclass
class WithRenamedMember(Calendar):
    hraftd_name = "Calendar"

    unit: NewerUnit = NewerUnit.CRATE


@pytest.mark.medium
@pytest.mark.parametrize(
    ("cls", "reason"), [(WithEditedCommand, "plan"), (WithRenamedMember, "unit")]
)
def test_edits_are_noticed_by_the_stored_checksums(
    data: Path, cls: type[Calendar], reason: str
) -> None:
    with pytest.raises(AssertionError, match=reason):
        check_upgrade(cls, data / "zoned")


@pytest.mark.slow
def test_member_continues_from_a_released_journal_with_zones(
    node: NodeProcess, data: Path
) -> None:
    (data / "zoned").rename(node.data_dir)
    with member_at(node, Calendar) as member:
        assert items_in(member.read(repr)) == items_in(expected(data / "zoned"))
        stages = "in the checkpoint", "after the checkpoint", "in the log", "now"
        assert member.call(Calendar.plan, {}, time(8)) == len(stages)
