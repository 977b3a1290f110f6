"""Nodes that run a released version, and the steps of a rolling upgrade."""

from __future__ import annotations

import os
import subprocess
import tarfile
from typing import TYPE_CHECKING

import pytest

import hraftd
from tests.tools.nodes import ask_leader, leader_among
from tests.tools.processes import ROOT, until

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from tests.tools.nodes import NodeProcess

#: The commits of released versions.
RELEASED = {
    "0.1.0": "0a32680",
    "0.2.0": "f303423",
    "0.3.0": "46a1b17",
    "0.4.0": "7a99749",
    "0.5.0": "df311aaa",
    "0.6.0": "2495b424",
    "0.7.0": "9e002ea2",
    "0.8.0": "f9c70dc4",
    "0.9.0": "9138fc8b",
    "1.0.0": "85d09472",
    "1.1.0": "0d847395",
    "1.2.0": "951d490b",
    "1.3.0": "f2377345",
    "1.4.0": "bf526ada",
}

#: The newest release before this version, which may itself be a release.
*_, PREVIOUS = (version for version in RELEASED if version != hraftd.__version__)

#: The releases that predate wire version 4, which added batches, changes of a TTL,
#: deletion by prefix, etcd commands and replicated classes. Then all later releases.
BEFORE_WIRE_4 = "0.1.0", "0.2.0", "0.3.0"
SINCE_WIRE_4 = tuple(version for version in RELEASED if version not in BEFORE_WIRE_4)

#: The releases that have no error codes, and do not put ``--expect`` in a cluster's id.
BEFORE_0_5 = *BEFORE_WIRE_4, "0.4.0"

#: The releases without client certificates, gRPC, time zones and bumps of a restore.
BEFORE_0_6 = *BEFORE_0_5, "0.5.0"

#: The releases without ``Hraftd-Since``, etcd's lock and election services, the record
#: of etcd's deletions and the pairing of the write-ahead log.
BEFORE_0_7 = *BEFORE_0_6, "0.6.0"

#: The releases without a quota, comparisons of replicas, ``hraftd-etcd`` and wire
#: version 5.
BEFORE_0_8 = *BEFORE_0_7, "0.7.0"

#: The releases without etcd's member changes and snapshots.
BEFORE_0_9 = *BEFORE_0_8, "0.8.0"

#: The releases that neither write shared entries nor record where a history starts.
BEFORE_1_2 = *BEFORE_0_9, "0.9.0", "1.0.0", "1.1.0"

#: The releases without snapshot format 7 and the ``recovery`` marker.
BEFORE_1_3 = *BEFORE_1_2, "1.2.0"

#: The releases to which the manual promises a rollback. Those before 1.1.0 need a
#: cluster in which etcd's writes have never shared an entry.
ROLLBACK_TARGETS = (
    "0.6.0",
    "0.7.0",
    "0.8.0",
    "0.9.0",
    "1.0.0",
    "1.1.0",
    "1.2.0",
    "1.3.0",
    PREVIOUS,
)

#: A release of each wire version, for tests that depend on nothing else. Versions from
#: 4 on are represented by each release that a cluster can be rolled back to.
EACH_WIRE_VERSION = *BEFORE_WIRE_4, *ROLLBACK_TARGETS

#: Runs the command that follows with the hraftd package next to this script. ``twistd``
#: would otherwise use the installed plugin.
LAUNCHER = """\
import sys
from pathlib import Path

import twisted.plugins

twisted.plugins.__path__.insert(0, str(Path(__file__).parent / "twisted" / "plugins"))
del sys.argv[0]

from hraftd import __main__

assert Path(__main__.__file__).parents[1] == Path(__file__).parent
__main__.main()
"""


@pytest.fixture(params=RELEASED)
def released(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Path:
    """Return a program that runs the command after it with a released version."""
    return unpack(request.param, RELEASED[request.param], tmp_path_factory)


def unpack(name: str, commit: str, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a program that runs the command after it with the code of a commit."""
    # All tests and workers share the folder, so that a release is compiled only once.
    shared = tmp_path_factory.getbasetemp()
    if "PYTEST_XDIST_WORKER" in os.environ:
        shared = shared.parent
    launcher = shared / "released" / name / "launcher.py"
    if launcher.exists():
        return launcher
    folder = tmp_path_factory.mktemp("unpacking")
    try:
        extract(commit, folder, "hraftd", "twisted")
    except LookupError as error:
        pytest.skip(str(error))
    (folder / launcher.name).write_text(LAUNCHER)
    launcher.parents[1].mkdir(exist_ok=True)
    try:
        folder.rename(launcher.parent)
    except OSError:
        # Another worker may have been quicker.
        if not launcher.exists():
            raise
    return launcher


def extract(commit: str, folder: Path, *paths: str) -> None:
    """
    Write the files of a commit into a folder: all of them, or those under some paths.

    :raises LookupError: if git or the commit is missing.
    """
    archive = folder / "source.tar"
    git = ["git", "-C", str(ROOT), "archive", f"--output={archive}"]
    try:
        subprocess.run(
            [*git, commit, *paths], check=True, capture_output=True, timeout=60
        )
    except (OSError, subprocess.CalledProcessError) as error:
        raise LookupError(
            f"needs git and the commit {commit}, which a shallow clone lacks: "
            "git fetch --unshallow"
        ) from error
    with tarfile.open(archive) as source:
        # Python before 3.11.4, as in Debian 12, has no extraction filters.
        source.extraction_filter = getattr(tarfile, "data_filter", None)
        source.extractall(folder)


def speaks_wire_4(released: Path) -> bool:
    """Return whether the program from :func:`released` supports wire version 4."""
    return released.parent.name in SINCE_WIRE_4


def is_before_0_6(released: Path) -> bool:
    """Return whether the program from :func:`released` lacks the features of 0.6.0."""
    return released.parent.name in BEFORE_0_6


def is_before_0_7(released: Path) -> bool:
    """Return whether the program from :func:`released` lacks the features of 0.7.0."""
    return released.parent.name in BEFORE_0_7


def is_before_0_8(released: Path) -> bool:
    """Return whether the program from :func:`released` lacks the features of 0.8.0."""
    return released.parent.name in BEFORE_0_8


def is_before_0_9(released: Path) -> bool:
    """Return whether the program from :func:`released` lacks the features of 0.9.0."""
    return released.parent.name in BEFORE_0_9


def upgrade(node: NodeProcess, more_options: Sequence[str] = ()) -> None:
    """Stop a node, and start it with this version."""
    node.stop()
    node.prefix = ()
    node.options = (*node.options, *more_options)
    node.start()
    until(lambda: node.ask("GET", "/readyz").status == 200, f"{node.id} is ready")


def transfer_leadership_to(node: NodeProcess, nodes: Sequence[NodeProcess]) -> None:
    """Hand leadership over to a node."""

    def leads() -> bool:
        ask_leader(nodes, "POST", "/leader", {"id": node.id})
        return leader_among(nodes) is node

    until(leads, f"{node.id} leads")
