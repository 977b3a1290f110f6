"""Watches the nodes' processes, alarms, logs, memory and data."""

import mmap
import re
from collections import Counter
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING
from urllib.parse import quote

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from tests.tools.nodes import NodeProcess

_ERROR_LINE = re.compile(r"^\S+ ((?:error|critical): .*)", re.MULTILINE)

#: The alarms that a healthy cluster may raise: on a busy machine, while it still sees
#: an old node that has just been stopped, and after a node has received a snapshot.
_EXPECTED = re.compile(
    r"slow: |no status: |a copy of \w+ is running|this node's data may be a copy"
)

#: The rise in the second half of a run that counts as noise.
_NOISE_MEGABYTES = 10


class Monitor:
    def __init__(self, nodes: Sequence[NodeProcess]) -> None:
        #: How many polls found each alarm. Numbers are masked, to group similar ones.
        self.alarms: Counter[str] = Counter()
        #: The memory of the first node, which is never stopped, at each poll.
        self.megabytes: list[int] = []
        self._nodes = nodes
        self._log_offsets = dict.fromkeys(nodes, 0)

    def poll(self) -> None:
        """Count the alarms; fail if a node has exited or raises an unexpected one."""
        for node in self._nodes:
            assert node.is_running, f"{node.id} has exited with status {node.ended()}"
            for alarm in self._alarms_of(node):
                masked = re.sub(r"\b\d[\d.,]*", "N", alarm)
                self.alarms[f"{node.id}: {masked}"] += 1
                assert _EXPECTED.match(alarm), f"alarm of {node.id}: {alarm}"
        self.megabytes.append(resident_megabytes(self._nodes[0]))

    def _alarms_of(self, node: NodeProcess) -> Iterator[str]:
        with node.log_file.open("rb") as log:
            log.seek(self._log_offsets[node])
            yield from _ERROR_LINE.findall(log.read().decode("utf-8", "replace"))
            self._log_offsets[node] = log.tell()
        try:
            status = node.ask("GET", "/status").content
            etcd = node.ask("POST", "/v3/maintenance/alarm", {"action": "GET"}).content
        except OSError as error:
            yield f"no status: {error}"
            return
        yield from status["weaknesses"]
        yield from (f"slow: {slow['message']}" for slow in status["slow"])
        yield from (f"etcd's alarm {each['alarm']}" for each in etcd.get("alarms", ()))


def resident_megabytes(node: NodeProcess) -> int:
    pages = Path(f"/proc/{node.pid}/statm").read_text().split()[1]
    return int(pages) * mmap.PAGESIZE // 10**6


def check_levels_off(megabytes: Sequence[int]) -> None:
    """Fail if memory is higher in the last quarter of a run than in the third."""
    quarter = len(megabytes) // 4
    third = median(megabytes[-2 * quarter : -quarter])
    last = median(megabytes[-quarter:])
    is_level = last <= third + _NOISE_MEGABYTES
    assert is_level, f"memory is still rising, from {third:.0f} to {last:.0f} MB"


def are_replicas_equal(nodes: Sequence[NodeProcess]) -> bool:
    first, *others = map(_replica, nodes)
    return all(other == first for other in others)


def _replica(node: NodeProcess) -> list[tuple[str, str, int]]:
    """Return each key in a node's own data, with its value and index."""
    items, query = [], "/key?level=none&limit=1000"
    page = node.ask("GET", query).content
    while page["keys"]:
        items += [(item["key"], item["value"], item["index"]) for item in page["keys"]]
        page = node.ask("GET", f"{query}&after={quote(items[-1][0])}").content
    return items
