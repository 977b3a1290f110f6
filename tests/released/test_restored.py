"""
Index offsets, etcd keys and per-user idempotency keys of released versions still work.

``make_restored.py`` says how the data was made, and what is in it.
"""

from __future__ import annotations

import json
import shutil
from base64 import b64decode
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from attrs import frozen

from hraftd.client.blocking import Client
from tests.released.make_restored import TEN_YEARS, ask, b64
from tests.tools.nodes import NodeProcess, ended_with_one_line
from tests.tools.processes import DEADLINE

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.slow

ARCHIVES = sorted(Path(__file__).parent.glob("*/restored.zip"))


@frozen
class Released:
    """The files that a released version left, and a node of this version for them."""

    folder: Path
    node: NodeProcess
    expected: dict[str, Any]

    def start(self) -> None:
        """Start the node, and wait until it has applied its log."""
        secure = self.folder / "secure"
        self.node.options = ["--secure", str(secure)]
        self.node.launch()
        with Client(self.node.http, secure=secure, timeout=DEADLINE) as client:
            client.get("app/count", level="linearizable")

    def ask(self, method, path, body=None, user=None, token=None) -> Any:
        port, secure = self.node.http_port, self.folder / "secure"
        user = user or self.expected["admin"]
        return json.loads(ask(port, secure, user, method, path, body, token))

    def etcd(self, method: str, **fields: object) -> Any:
        return self.ask("POST", f"/v3/{method}", fields)

    def etcd_keys(self) -> list[dict[str, str]]:
        return self.etcd("kv/range", key=b64(b"\0"), range_end=b64(b"\0"))["kvs"]


@pytest.fixture(params=ARCHIVES, ids=lambda archive: archive.parent.name)
def released(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Released]:
    shutil.unpack_archive(request.param, tmp_path)
    for file in (tmp_path / "secure").iterdir():
        file.chmod(0o600)
    node = NodeProcess(tmp_path / "node0", "node0")
    node.directory.mkdir()
    (tmp_path / "data").rename(node.data_dir)
    expected = json.loads((tmp_path / "expected.json").read_text("utf-8"))
    try:
        yield Released(tmp_path, node, expected)
    finally:
        node.kill()


def test_new_writes_continue_from_the_last_index_of_a_restored_cluster(
    released: Released,
) -> None:
    released.start()
    last = released.expected["index"]
    assert last > 10**9
    assert last < released.ask("PUT", "/key/new", "1")["index"] < last + 100


def test_each_users_retried_request_gets_its_original_response(
    released: Released,
) -> None:
    released.start()
    for user, path, token, answer in released.expected["retries"]:
        assert released.ask("PUT", path, "1", user, token) == answer


def test_etcd_keys_keep_their_revisions_and_leases(released: Released) -> None:
    released.start()
    assert released.etcd_keys() == released.expected["etcd"]
    for name, lease in released.expected["leases"].items():
        leased = {f"{name}/leased".encode(), f"{name}/leased/too".encode()}
        state = released.etcd("lease/timetolive", ID=lease, keys=True)
        assert set(map(b64decode, state["keys"])) == leased
        assert TEN_YEARS - 3600 < int(state["TTL"]) <= int(state["grantedTTL"])
        before = {b64decode(each["key"]) for each in released.etcd_keys()}
        released.etcd("lease/revoke", ID=lease)
        after = {b64decode(each["key"]) for each in released.etcd_keys()}
        assert before - after == leased


def test_etcd_keys_are_restored_from_a_backup_into_a_new_cluster(
    released: Released,
) -> None:
    """A restore never revives a lease, so the keys of leases are left out."""
    shutil.rmtree(released.node.data_dir)
    released.start()
    backup = (released.folder / "third.backup").read_bytes()
    restored = released.ask("POST", "/restore", backup)
    assert restored["index"] > released.expected["index"]
    assert [(each["key"], each["value"]) for each in released.etcd_keys()] == [
        (each["key"], each["value"])
        for each in released.expected["etcd"]
        if "lease" not in each
    ]


def test_node_with_a_secure_data_directory_refuses_to_start_without_the_secure_option(
    released: Released,
) -> None:
    released.node.launch()
    assert "--secure" in ended_with_one_line(released.node)


def test_existing_file_that_reserves_disk_space_is_kept(released: Released) -> None:
    reserve = released.node.data_dir / "hraftd.sqlite3-reserve"
    released.start()
    assert reserve.stat().st_size == 64 << 20
