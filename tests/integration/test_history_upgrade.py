"""The lasting history begins once the last node of 2.0.0 has been upgraded."""

import sys

import pytest

from tests.cli import real
from tests.integration.releases import upgrade
from tests.integration.secure import run
from tests.tools.processes import until

pytestmark = pytest.mark.slow


@pytest.mark.usefixtures("as_tls_admin")
@pytest.mark.parametrize("released", ["2.0.0"], indirect=True)
def test_history_begins_after_the_upgrade_and_reaches_a_new_node(
    processes, released, secure_directory
):
    options = "--secure", str(secure_directory)

    def hraftd(node, line):
        return real.run(*line.split(), *options, "--endpoint", node.http)

    def succeed(node, line):
        run(*line.split(), *options, "--endpoint", node.http, "--timeout", "30s")

    old = processes.start(
        "old", prefix=(sys.executable, str(released)), options=options
    )
    until(old.leads, "it leads")
    new = processes.start("new", join=[old.http], options=options)
    until(lambda: len(new.status()["members"]) == 2, "it has joined")
    succeed(old, "set flags/a 1")
    assert "flags/a = 1" in hraftd(old, "history flags/").stdout
    assert "upgrade it" in hraftd(old, "history flags/ --keep").stderr
    assert (
        "upgrade or start old"
        in hraftd(new, "history flags/ --keep --timeout 2s").stderr
    )

    upgrade(old)
    for line in ("history flags/ --keep", "set flags/a 2", "set flags/token hunter2"):
        succeed(new, line)
    succeed(new, "delete flags/token")
    # This leaves only snapshots, so the next node gets the history from one.
    succeed(old, "history flags/token --erase")
    last = processes.start("last", join=[new.http], options=options)
    until(lambda: last.status()["snapshot_index"], "it has installed a snapshot")
    [line] = hraftd(last, "history flags/ --level none").stdout.splitlines()
    assert line.endswith("admin  flags/a  1 -> 2")
    succeed(last, f"undo {line.split()[0]}")
    assert hraftd(last, "get flags/a").stdout == "1\n"
