"""etcd and hraftd give the same answers to reads of more than 8 MiB."""

import json
from contextlib import closing
from random import Random
from typing import TYPE_CHECKING

import pytest

from tests.integration.etcd_fixtures import etcd_port
from tests.tools.processes import until
from tests.tools.seeds import SEED

from .etcd_pair import Pair
from .etcd_requests import Revision
from .programs import eventually, needs

if TYPE_CHECKING:
    from tests.tools.nodes import ProcessCluster

pytestmark = [pytest.mark.release, needs("etcd", "etcd"), needs("etcdctl", "etcd")]

__all__ = ["etcd_port"]

DIRECTORY = {"key": b"dir/", "range_end": b"dir0"}
KEYS, VALUE_BYTES = 30, 350_000


def over_grpc(port: int, *options: str) -> dict:
    line = ["etcdctl", f"--endpoints=127.0.0.1:{port}", "--command-timeout=60s"]
    output = eventually([*line, "get", "dir/", "--prefix", "-w=json", *options])
    # The revisions are compared as strings, as the JSON API has them.
    response = json.loads(output, parse_int=str)
    return response | {"header": {"revision": response["header"]["revision"]}}


def test_large_results_match_etcd(processes: ProcessCluster, etcd_port: int) -> None:
    node, random = processes.start("node0"), Random(SEED)
    until(node.leads, "the node leads")
    with closing(Pair(etcd_port, node.http_port, random)) as pair:
        for number in random.sample(range(KEYS), KEYS):
            value = random.randbytes(VALUE_BYTES)
            pair.compare("kv/put", {"key": b"dir/%d" % number, "value": value})
        for options in (
            {"limit": 1000, "revision": Revision(KEYS - 3)},
            {"limit": KEYS - 5, "min_mod_revision": Revision(5)},
        ):
            page = pair.compare("kv/range", DIRECTORY | options)
            assert len(page["kvs"]) * VALUE_BYTES > 8 << 20
        half = {"request_range": DIRECTORY | {"limit": KEYS // 2}}
        pair.compare(
            "kv/txn", {"success": [half, {"request_txn": {"success": [half]}}]}
        )
        for option in (f"--limit={KEYS - 1}", "--sort-by=VALUE"):
            ours = pair.revisions.translate("", over_grpc(node.http_port, option))
            # A difference is too long to print.
            is_same = ours == over_grpc(etcd_port, option)
            assert is_same, option
    assert "Traceback" not in node.log
