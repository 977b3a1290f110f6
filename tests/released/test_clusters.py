"""
Clusters that were formed with ``--expect``, and replicated classes with remote calls,
that released versions have stored must always stay usable.

``make_clusters.py`` says how the data was made, and what is in it.
"""

from __future__ import annotations

import json
import shutil
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
import pytest

from tests.released.inventory import RemoteInventory
from tests.released.stored import (
    chunks_of,
    commands_of,
    expected,
    is_redacted,
    load,
    member_at,
    node,
    replay,
    start,
)
from tests.tools.disks import reload
from tests.tools.processes import DEADLINE

if TYPE_CHECKING:
    from hraftd.replicated import Member
    from tests.tools.nodes import NodeProcess

__all__ = ["node"]

ARCHIVES = sorted(Path(__file__).parent.glob("*/clusters.zip"))


@pytest.fixture(params=ARCHIVES, ids=lambda archive: archive.parent.name)
def data(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """Return a folder, named after a version, with all the data that it left."""
    folder = tmp_path / request.param.parent.name
    shutil.unpack_archive(request.param, folder)
    return folder


# What the archives contain.


@pytest.mark.medium
def test_formed_cluster_has_its_size_in_its_id_and_no_data(data: Path) -> None:
    stored = reload(data / "formed")
    assert stored.cluster_id.endswith("-expect3")
    assert stored.snapshot is None
    assert commands_of(data / "formed") == {}


@pytest.mark.medium
@pytest.mark.parametrize("name", ["remote", "remote.backup"])
def test_journal_has_remote_calls_in_format_2_and_a_manifest(
    data: Path, name: str
) -> None:
    journal = load(chunks_of(data / name)).journal
    # The first byte of a chunk says whether more chunks follow.
    assert journal.checkpoint[0][1] == 2
    checkpoint = b"".join(journal.checkpoint)
    assert b"manifest 1 " in checkpoint
    assert b"in the checkpoint" in checkpoint
    remote = b"".join(entry for entry in journal.entries if entry[0] == 2)
    assert b"in the checkpoint" not in remote
    later_calls = checkpoint if is_redacted(data / name) else remote
    assert b"after the checkpoint" in later_calls


@pytest.mark.medium
def test_log_has_remote_calls_that_no_checkpoint_covers(data: Path) -> None:
    assert b"in the log" in b"".join(commands_of(data / "remote").values())
    assert b"in the log" not in b"".join(replay(data / "remote").journal.checkpoint)


# How the current code reads them.


@pytest.mark.slow
def test_cluster_that_has_formed_and_shrunk_accepts_writes(
    node: NodeProcess, data: Path
) -> None:
    (data / "formed").rename(node.data_dir)
    start(node)
    assert node.status()["cluster"] == expected(data / "formed")["cluster"]
    assert node.set(new="1").status == 200


def call(node: NodeProcess, path: str, body: str, token: str) -> tuple[int, Any]:
    with closing(HTTPConnection("127.0.0.1", node.http_port, DEADLINE)) as connection:
        connection.request("POST", path, body, {"Idempotency-Key": token})
        response = connection.getresponse()
        return response.status, json.loads(response.read())


def assert_recognises_calls(
    member: Member[RemoteInventory], node: NodeProcess, source: Path
) -> None:
    """Check that retries get the responses that were stored, and never run again."""
    seen = expected(source)
    assert json.loads(member.read(msgspec.json.encode)) == seen["object"]
    for path, body, token, status, first in seen["calls"]:
        status_now, content = call(node, path, body, token)
        if is_redacted(source) and first != {"result": None}:
            assert (status_now, content["code"]) == (504, "outcome_unknown")
            continue
        assert status_now == status
        # A later release may add fields.
        assert {field: content[field] for field in first} == first
    assert json.loads(member.read(msgspec.json.encode)) == seen["object"]
    serial = len(seen["object"]["serials"])
    assert call(node, "/call/issue", "", "new") == (200, {"result": serial})


@pytest.mark.slow
def test_member_recognises_retried_remote_calls_from_a_released_journal(
    node: NodeProcess, data: Path
) -> None:
    (data / "remote").rename(node.data_dir)
    with member_at(node, RemoteInventory) as member:
        assert_recognises_calls(member, node, data / "remote")


@pytest.mark.slow
def test_member_recognises_retried_remote_calls_from_a_released_backup(
    node: NodeProcess, data: Path
) -> None:
    backup = data / "remote.backup"
    with member_at(node, RemoteInventory) as member:
        member.call(RemoteInventory.issue)
        answer = node.ask("POST", "/restore?allow_other_cluster", backup.read_bytes())
        assert answer.status == 200, answer
        assert_recognises_calls(member, node, backup)
