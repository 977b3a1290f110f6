"""A cluster of ``hraftd-etcd`` whose members are managed with etcdctl alone."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from threading import Event
from typing import TYPE_CHECKING

import pytest

from tests.etcd_api import b64, kv
from tests.integration.etcd_command import (
    READY,
    EtcdCommandCluster,
    Operator,
    ask,
    cluster,
    until_logged,
)
from tests.tools.processes import until

from .programs import attempt, eventually, needs

if TYPE_CHECKING:
    from collections.abc import Iterator


pytestmark = pytest.mark.release

__all__ = ["cluster"]


@contextmanager
def writing(cluster: EtcdCommandCluster) -> Iterator[list[str]]:
    """Write to all nodes in turn during the context; yield the acknowledged keys."""
    keys, stop, ports = [], Event(), [*cluster.client.values()]

    def write() -> None:
        for number in count():
            if stop.wait(0.002):
                return
            key, port = f"key{number}", ports[number % len(ports)]
            if ask(port, None, "/v3/kv/put", json.dumps(kv(key)))[0] == 200:
                keys.append(b64(key))

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield keys
        finally:
            stop.set()
        writer.result()


@needs("etcdctl", "etcd")
def test_cluster_grows_and_replaces_a_member(cluster: EtcdCommandCluster) -> None:
    operator = Operator(cluster)
    nodes = operator.nodes
    until_logged(READY, nodes["a"])
    with writing(cluster) as keys:
        ids = operator.ids("a")
        ids["b"], flags = operator.add("a", "b", "--learner")
        promote = operator.line("a", "member", "promote", ids["b"])
        assert "in sync with leader" in attempt(promote).stderr
        until_logged(READY, operator.start("b", flags))
        assert "b" not in operator.ids("a")
        eventually(promote)
        ids["c"], flags = operator.add("b", "c")
        operator.start("c", flags)
        until(lambda: operator.ids("b") == ids, "three voters")

        # The leader dies, and returns after its removal, with and without its data.
        operator.run("a", "move-leader", ids["c"])
        dead = nodes["c"]
        dead.kill()
        eventually(operator.line("a", "put", "elected", ""))
        operator.run("a", "member", "remove", ids.pop("c"))
        advice = "`etcdctl member add c --peer-urls=http://localhost:"
        for has_data in (True, False):
            dead.log_file.unlink()
            dead.launch()
            until_logged(advice, dead)
            if has_data:
                assert dead.ended() == 0
            dead.kill()
            shutil.rmtree(dead.directory / "c.etcd")
        assert operator.ids("a") == ids

        ids["c"], flags = operator.add("a", "c")
        operator.start("c", flags)
        until(lambda: operator.ids("b") == ids, "three voters again")
        written = len(keys)
        until(lambda: len(keys) > written + 10, "more writes")

    everything = json.dumps({"key": b64("key"), "range_end": b64("kez")})
    for name in nodes:
        port = cluster.client[name]
        assert operator.ids(name).keys() == ids.keys()
        stored = json.loads(ask(port, None, "/v3/kv/range", everything)[1])["kvs"]
        assert set(keys) <= {it["key"] for it in stored}


@needs("etcdctl", "etcd")
@pytest.mark.parametrize("leader", "ab")
def test_member_that_removes_itself_responds_and_exits(
    cluster: EtcdCommandCluster, leader: str
) -> None:
    operator = Operator(cluster)
    until_logged(READY, operator.nodes["a"])
    number, flags = operator.add("a", "b")
    b = operator.start("b", flags)
    until(lambda: "b" in operator.ids("a"), "b votes")
    operator.run("a", "move-leader", operator.ids("a")[leader])
    operator.run("b", "member", "remove", number)
    until_logged("to rejoin, add it with etcdctl member add, and then start it", b)
    assert b.ended() == 0

    eventually(operator.line("a", "put", "elected", ""))
    number, _ = operator.add("a", "b")
    b.launch()
    until(lambda: operator.ids("a").get("b") == number, "b is back")
