"""A node reports that the replicas differ, and remembers that across restarts."""

from types import SimpleNamespace

import pytest
from twisted.logger import capturedLogs

from hraftd.common.markers import MarkerFile
from hraftd.common.releases import CURRENT, UNKNOWN
from hraftd.node.replica_monitor import ReplicaMonitor
from hraftd.server.problems import Disputed, Halted, Outvoted
from tests.server.groups import cluster

pytestmark = pytest.mark.medium


def monitor(server, directory=None, digest=1, release=CURRENT.release):
    """:param release: the release that the other members run."""
    store = SimpleNamespace(checksums=[digest].__iter__)

    def version_of(peer):
        # A node has no link to itself.
        return (
            UNKNOWN if peer == server.server_id else CURRENT._replace(release=release)
        )

    return ReplicaMonitor(server, store, directory, version_of)


@pytest.mark.parametrize(
    ("digests", "release", "problem"),
    [
        ((1, 1, 1), CURRENT.release, None),
        ((1, 1, 2), CURRENT.release, Outvoted),
        ((1, 2, 3), CURRENT.release, Halted),
        ((1, 2, 3), "another release", Disputed),
    ],
)
def test_status_and_log_warn_of_the_gravest_verdict_only(digests, release, problem):
    group = cluster("abc")
    for server, digest in zip(group.servers.values(), digests, strict=True):
        last = monitor(server, None, digest, release)
    with capturedLogs() as events:
        group.ticks(20)
    details = ("c", server.configuration.servers, None) if problem is Outvoted else ()
    expected = [server.advise(problem(*details))] if problem else []
    assert last.warnings() == expected
    assert [event["advice"] for event in events if "advice" in event][-1:] == expected


@pytest.mark.parametrize(
    ("digests", "mark"), [((1, 1, 2), "outvoted"), ((1, 2, 3), "halted")]
)
def test_verdict_outlasts_a_restart_but_only_in_the_same_cluster(
    tmp_path, digests, mark
):
    def restart():
        monitor(group.start("c"), tmp_path)

    def verdicts():
        checks = group.servers["c"].replica_checks
        return {"outvoted": checks.is_outvoted, "halted": checks.is_halted}

    group = cluster("abc")
    directories = None, None, tmp_path
    for arguments in zip(group.servers.values(), directories, digests, strict=True):
        monitor(*arguments)
    group.ticks(20)
    before = verdicts()
    assert before[mark]
    restart()
    assert verdicts() == before

    marker = MarkerFile(tmp_path, mark)
    assert marker.read().decode() == group.servers["c"].cluster_id
    marker.write(b"another cluster")
    restart()
    assert not any(verdicts().values())
    assert not marker.is_present()
