"""A node remembers across restarts that its data differs from the others'."""

from types import SimpleNamespace

import pytest

from hraftd.common.markers import MarkerFile
from hraftd.common.releases import CURRENT
from hraftd.node.replica_monitor import ReplicaMonitor
from tests.server.groups import cluster

pytestmark = pytest.mark.medium


def monitor(server, directory=None, digest=1):
    store = SimpleNamespace(checksums=[digest].__iter__)
    ReplicaMonitor(server, store, directory, lambda _: CURRENT)
    return server.replica_checks


@pytest.mark.parametrize(
    ("digests", "mark"), [((1, 1, 2), "outvoted"), ((1, 2, 3), "halted")]
)
def test_verdict_outlasts_a_restart_but_only_in_the_same_cluster(
    tmp_path, digests, mark
):
    def verdicts(checks):
        return {"outvoted": checks.is_outvoted, "halted": checks.is_halted}

    group = cluster("abc")
    directories = None, None, tmp_path
    for arguments in zip(group.servers.values(), directories, digests, strict=True):
        checks = monitor(*arguments)
    group.until(lambda: verdicts(checks)[mark])
    group.ticks(1)
    assert verdicts(monitor(group.start("c"), tmp_path)) == verdicts(checks)

    marker = MarkerFile(tmp_path, mark)
    marker.write(b"another cluster")
    assert not any(verdicts(monitor(group.start("c"), tmp_path)).values())
    assert not marker.is_present()
