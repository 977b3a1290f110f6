"""Reads what ``hraftd dev`` prints."""

import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.cli.real import Process


def pids_of(dev: Process) -> dict[str, int]:
    found = re.findall(r"^    (node\d)  http://\S+  process (\d+)$", dev.text, re.M)
    return {name: int(pid) for name, pid in found}
