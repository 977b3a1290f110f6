"""Fixtures that run etcd beside hraftd."""

import shutil
from contextlib import closing, suppress
from random import Random
from typing import TYPE_CHECKING

import pytest

from tests.integration.etcd_pair import Pair
from tests.integration.etcd_requests import NO_END
from tests.tools.nodes import Connection
from tests.tools.ports import free_port
from tests.tools.processes import Program, until
from tests.tools.seeds import SEED

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.tools.nodes import ProcessCluster

needs_etcd = pytest.mark.skipif(
    shutil.which("etcd") is None,
    reason="install etcd (Debian: apt-get install etcd-server)",
)

EVERYTHING = {"key": b"\0", "range_end": NO_END}


@pytest.fixture
def etcd_port(tmp_path: Path) -> Iterator[int]:
    """Run an empty etcd."""
    port = free_port()
    client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{free_port()}"
    line = [
        *("etcd", "--name", "etcd", "--data-dir", "data"),
        *("--listen-client-urls", client, "--advertise-client-urls", client),
        *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
        *("--initial-cluster", f"etcd={peer}"),
    ]

    def answers() -> bool:
        assert etcd.is_running, etcd.log
        with suppress(OSError), closing(Connection(port)) as connection:
            return connection.ask("POST", "/v3/kv/range", {"key": "YQ=="}).status == 200
        return False

    with Program(tmp_path / "etcd", line=line).running() as etcd:
        until(answers, "etcd answers")
        yield port


@pytest.fixture
def pair(processes: ProcessCluster, etcd_port: int) -> Iterator[Pair]:
    node = processes.start("node0")
    until(node.leads, "the node leads")
    with closing(Pair(etcd_port, node.http_port, Random(SEED))) as pair:
        yield pair
    assert "Traceback" not in node.log
