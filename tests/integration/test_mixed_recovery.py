"""Joint recoveries in which some machines still run an older release."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import pytest

from tests.cli import real
from tests.integration.lifecycle import members_file, recover, recovered
from tests.tools.nodes import write
from tests.tools.processes import command, until

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.release


def recover_jointly(
    processes: ProcessCluster, directory: Path, released: Path, old: int
) -> list[NodeProcess]:
    """
    Recover and start two nodes, of which only the first has the key ``late``.

    :param old: the position of the node that runs the release.
    """
    nodes = processes.cluster(2, prefix=(sys.executable, str(released)))
    source, other = nodes
    write(nodes, early="1")
    other.learns("early", "1")
    assert source.ask("DELETE", f"/nodes/{other.id}?forward").status == 200
    other.kill()
    write([source], late="1")
    source.kill()
    members, new = members_file(directory, nodes), nodes[1 - old]
    new.prefix, other.join = (), ()
    declined = recover(new, members, typed="no\n")
    assert "Every machine needs hraftd 0.5.0 or later" in declined.stdout
    assert "nothing was changed" in declined.stderr
    recovered(new, members)
    words = "recover", "--yes", str(nodes[old].data_dir), str(members)
    done = real.run_line([*nodes[old].prefix, command("hraftd"), *words])
    assert done.returncode == 0, done.stderr
    for node in nodes:
        node.launch()
    return nodes


@pytest.mark.parametrize("old", [0, 1], ids=["old source", "old member"])
@pytest.mark.parametrize("released", ["0.5.0"], indirect=True)
def test_recovery_with_the_previous_release_starts_from_the_source(
    processes: ProcessCluster, tmp_path: Path, released: Path, old: int
) -> None:
    nodes = recover_jointly(processes, tmp_path, released, old)
    write(nodes, after="1")
    for node in nodes:
        node.learns("late", "1")


@pytest.mark.parametrize("old", [0, 1], ids=["old source", "old member"])
@pytest.mark.parametrize("released", ["0.4.0"], indirect=True)
def test_node_refuses_a_recovery_by_a_release_that_has_no_source(
    processes: ProcessCluster, tmp_path: Path, released: Path, old: int
) -> None:
    source, other = nodes = recover_jointly(processes, tmp_path, released, old)
    new, advice = nodes[1 - old], "with a file that lists only that node"
    until(lambda: advice in new.log, "it says how to start over")
    assert new.set(more="1").status == 503

    for node in nodes:
        node.kill()
    source.prefix = ()
    recovered(source, members_file(tmp_path, [source]))
    other.data_dir.rename(tmp_path / "aside")
    other.join = [source.start().http]
    until(other.start().is_voter, "it has joined")
    write(nodes, after="1")
    other.learns("late", "1")


@pytest.mark.parametrize("released", ["0.4.0"], indirect=True)
def test_source_reports_the_cluster_that_an_old_majority_forms(
    processes: ProcessCluster, tmp_path: Path, released: Path
) -> None:
    """Nothing can stop these nodes, so ``recover`` warns of it beforehand."""
    old = sys.executable, str(released)
    source, *others = nodes = processes.cluster(3, prefix=old)
    for node in nodes:
        node.kill()
    members, source.prefix = members_file(tmp_path, nodes), ()
    assert "a separate cluster with other data" in recover(source, members).stdout
    recovered(source, members)
    for node in others:
        words = "recover", "--yes", str(node.data_dir), str(members)
        assert real.run_line([*old, command("hraftd"), *words]).returncode == 0
    for node in nodes:
        node.launch()
    write(others, separate="1")
    [found] = until(lambda: source.status().get("other_clusters"), "it notices")
    assert set(found["addresses"]) == {node.http for node in others}
    assert source.set(more="1").status == 503
