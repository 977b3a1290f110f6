"""Nodes that run a released version, and the steps of a rolling upgrade."""

import os
import subprocess
import sys
import tarfile
from itertools import takewhile
from typing import TYPE_CHECKING

import pytest

import hraftd
from tests.tools.nodes import ask_leader, leader_among
from tests.tools.processes import ROOT, until

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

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
    "2.0.0": "bad1cbff",
    "3.0.0": "c191ab99",
}

#: The newest release before this version, which may itself be a release.
*_, PREVIOUS = (version for version in RELEASED if version != hraftd.__version__)


def before(version: str) -> list[str]:
    """Return the releases that came before one."""
    return [*takewhile(version.__ne__, RELEASED)]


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


@pytest.fixture(params=[PREVIOUS])
def released(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Path:
    """Return a program that runs the command after it with the previous release."""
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
        source.extractall(folder)


def upgrade(node: NodeProcess, more_options: Sequence[str] = ()) -> None:
    """Stop a node, and start it with this version."""
    node.stop()
    node.prefix = ()
    node.options = (*node.options, *more_options)
    node.start()
    until(lambda: node.ask("GET", "/readyz").status == 200, f"{node.id} is ready")


def roll_back(node: NodeProcess, released: Path) -> None:
    """Stop a node, and start it with the program from :func:`released`."""
    node.stop()
    node.prefix = sys.executable, str(released)
    node.start()
    until(lambda: node.ask("GET", "/readyz").status == 200, f"{node.id} is ready")


def start_upgraded(
    processes: ProcessCluster, released: Path, options: Sequence[str] = ()
) -> NodeProcess:
    """Return a lone voter that can roll back, since an older member is down."""
    older = sys.executable, str(released)
    node = processes.start("node0", prefix=older, options=options)
    other = processes.start(
        "older", join=[node.http], prefix=older, options=["--nonvoter"]
    )
    until(lambda: len(node.status()["members"]) == 2, "the older node is a member")
    other.kill()
    upgrade(node)
    return node


def transfer_leadership_to(node: NodeProcess, nodes: Sequence[NodeProcess]) -> None:
    """Hand leadership over to a node."""

    def leads() -> bool:
        ask_leader(nodes, "POST", "/leader", {"id": node.id})
        return leader_among(nodes) is node

    until(leads, f"{node.id} leads")
