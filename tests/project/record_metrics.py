"""
Records the metrics of real clusters, against which the alerts are tested.

``python -m tests.project.record_metrics [SCENARIO ...]`` rewrites the files in
``recorded_metrics``. Run it when an alert needs a new metric, or a metric changes its
meaning. It takes a few minutes, and needs what :mod:`tests.faults.disks` needs.

The tests replay the scrapes 15 seconds apart, so that a minute of work stands for an
hour.
"""

import json
import lzma
import socket
import sys
import time
from base64 import b64encode
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from prometheus_client.parser import text_string_to_metric_families

from tests.faults.disks import SmallDisk, SyncDelay
from tests.tools.nodes import (
    NodeProcess,
    ProcessCluster,
    leader_among,
    until_caught_up,
    write,
)
from tests.tools.processes import until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

FOLDER = Path(__file__).with_name("recorded_metrics")

#: Scrapes that make a minute in the tests.
MINUTE = 4

#: Large families that say nothing about a node's health.
_OMITTED = ("python_", "hraftd_http_request_duration")

#: How many connections write at once.
_WRITERS = 100


def load(scenario: str) -> dict[str, list[float | None]]:
    """Return each series' value at each scrape, or ``None`` where it was absent."""
    return json.loads(lzma.decompress((FOLDER / f"{scenario}.json.xz").read_bytes()))


class Recorder(ProcessCluster):
    """Nodes, and what Prometheus would have stored of them."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.directory = directory
        self._scrapes: list[dict[str, float]] = []

    def scrape(self, times: int = 1, after: Callable[[], object] | None = None) -> None:
        """Scrape all nodes repeatedly, each time after some work or a short pause."""
        for _ in range(times):
            if after is None:
                time.sleep(0.25)
            else:
                after()
            self._scrapes.append(
                {name: value for node in self.nodes for name, value in _samples(node)}
            )

    def save(self, scenario: str) -> None:
        names = sorted(set().union(*self._scrapes))
        series = {name: [each.get(name) for each in self._scrapes] for name in names}
        text = json.dumps(series).encode()
        (FOLDER / f"{scenario}.json.xz").write_bytes(lzma.compress(text))


def _samples(node: NodeProcess) -> Iterator[tuple[str, float]]:
    def series(name: str, labels: dict[str, str]) -> str:
        labels = {"job": "hraftd", "instance": node.id, **labels}
        pairs = ",".join(f'{label}="{value}"' for label, value in labels.items())
        return f"{name}{{{pairs}}}"

    yield series("up", {}), int(node.is_running)
    if node.is_running:
        text = node.ask("GET", "/metrics").body.decode()
        for family in text_string_to_metric_families(text):
            for name, labels, value, *_ in family.samples:
                if not name.startswith(_OMITTED):
                    yield series(name, labels), round(value, 3)


def _add_entries(node: NodeProcess, count: int) -> None:
    """Write to one key, because such writes cannot share an entry."""
    request = (
        b"PUT /key/count HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n1"
    )
    with ExitStack() as stack:
        links = [
            stack.enter_context(socket.create_connection(("localhost", node.http_port)))
            for _ in range(_WRITERS)
        ]
        for _ in range(count // _WRITERS):
            for link in links:
                link.sendall(request)
            for link in links:
                link.recv(4096)


def _store(nodes: list[NodeProcess], megabytes: int) -> None:
    for batch in range(megabytes):
        write(nodes, **{f"{batch}/{number}": "v" * 9800 for number in range(100)})


def _fill(node: NodeProcess) -> None:
    """Add keys until the node refuses."""
    number = 0
    while node.set(**{f"filler{number}": "v" * 100_000}).status == 200:
        number += 1


# Healthy clusters.


def idle_node(recorder: Recorder) -> None:
    until(recorder.start("node0").leads, "it leads")
    recorder.scrape(20 * MINUTE)


def small_cluster(recorder: Recorder) -> None:
    """Programs use both APIs, and make ordinary mistakes. A non-voter joins."""
    nodes = recorder.cluster(3)
    name = b64encode(b"vacant").decode()

    def work() -> None:
        for node in nodes:
            node.ask("PUT", "/key/session?ttl=1&forward", b"value")
            node.ask("GET", "/key/missing")
            node.ask("POST", "/key", b"not JSON")
            node.ask("GET", "/readyz")
            node.ask("POST", "/v3/lease/grant", {"TTL": 2})
            node.ask("POST", "/v3/election/leader", {"name": name})
        time.sleep(0.25)

    recorder.scrape(10 * MINUTE, work)
    assert leader_among(nodes).ask("GET", "/backup").status == 200
    reader = recorder.start("node3", join=[nodes[0].http], options=["--nonvoter"])
    recorder.scrape()
    until(lambda: reader.status().get("leader"), "it has joined")
    recorder.scrape(15 * MINUTE, work)


def large_cluster(recorder: Recorder) -> None:
    """Let the log of 60 MB of data grow for a whole cycle between two snapshots."""
    nodes = recorder.cluster(3)
    recorder.scrape(MINUTE)
    _store(nodes, 60)
    until_caught_up(nodes)
    for node in nodes:
        assert node.ask("POST", "/snapshot").status == 200
    recorder.scrape(45 * MINUTE, lambda: _add_entries(leader_among(nodes), 1200))


def rolling_restart(recorder: Recorder) -> None:
    """Five nodes restart a minute apart, and each leads when its turn comes."""
    nodes = recorder.cluster(5)
    recorder.scrape(MINUTE)
    waiting = list(nodes)
    while waiting:
        leader = leader_among(nodes)
        node = leader if leader in waiting else waiting[0]
        waiting.remove(node)
        if node is not leader:
            assert leader.ask("POST", "/leader", {"id": node.id}).status == 200
        node.stop()
        recorder.scrape()
        node.start()
        until_caught_up(nodes)
        recorder.scrape(MINUTE)
    recorder.scrape(16 * MINUTE)


# Sick clusters.


def dead_follower(recorder: Recorder) -> None:
    nodes = recorder.cluster(3)
    leader = leader_among(nodes)
    recorder.scrape(MINUTE)
    next(node for node in nodes if node is not leader).kill()
    _add_entries(leader, 11_000)
    recorder.scrape(7 * MINUTE)


def lost_majority(recorder: Recorder) -> None:
    survivor, *others = recorder.cluster(3)
    recorder.scrape(MINUTE)
    for node in others:
        node.kill()
    until(lambda: not survivor.status()["leader"], "it has no leader")
    recorder.scrape(7 * MINUTE, lambda: survivor.set(key="value"))


def crashing_node(recorder: Recorder) -> None:
    node = recorder.start("node0")

    def crash() -> None:
        node.kill()
        until(node.start().leads, "it leads")

    recorder.scrape(5, crash)


def restless_leadership(recorder: Recorder) -> None:
    nodes = recorder.cluster(3)
    recorder.scrape(MINUTE)
    for _ in range(5):
        assert leader_among(nodes).ask("POST", "/leader", {}).status == 200
        leader_among(nodes)
        recorder.scrape(MINUTE)


def full_quota(recorder: Recorder) -> None:
    node = recorder.start("node0", options=["--quota", "16MB"])
    until(node.leads, "it leads")
    _fill(node)
    recorder.scrape(7 * MINUTE)


def full_disk(recorder: Recorder) -> None:
    """Leave no room for the snapshot that is due, and then none for more keys."""
    node = recorder.prepare("node0", options=["--snapshot-threshold", "100"])
    with closing(SmallDisk(node.data_dir, "64m")) as disk:
        node.prefix = disk.prefix
        until(node.start().leads, "it leads")
        _store([node], 35)
        _add_entries(node, 200)
        until(lambda: "cannot take a snapshot" in node.log, "it has no room")
        recorder.scrape(17 * MINUTE)
        _fill(node)
        recorder.scrape(MINUTE)
        node.kill()


def slow_disk(recorder: Recorder) -> None:
    """Slow down the syncs, and then hang them."""
    delay = SyncDelay(recorder.directory / "delay")
    node = recorder.start("node0", environment=delay.environment)
    until(node.leads, "it leads")
    delay.set(0.3)
    recorder.scrape(7 * MINUTE, lambda: node.set(key="value"))
    delay.hang()
    node.set(key="value")
    recorder.scrape(2 * MINUTE)


SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (
        *(idle_node, small_cluster, large_cluster, rolling_restart),
        *(dead_follower, lost_majority, crashing_node, restless_leadership),
        *(full_quota, full_disk, slow_disk),
    )
}


def main(names: list[str]) -> None:
    for name in names or SCENARIOS:
        # The machine's own disk may really be slow.
        with TemporaryDirectory(dir="/dev/shm") as directory:
            recorder = Recorder(Path(directory))
            try:
                SCENARIOS[name](recorder)
            finally:
                recorder.end()
        recorder.save(name)
        print("recorded", name, flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
