"""The ``hraftd_client`` fixture, tested by running pytest in another process."""

import sys
from typing import TYPE_CHECKING, Any

import pytest

from hraftd.client.blocking import Client
from hraftd.testing import controller
from hraftd.testing.controller import Controller, HostError
from tests.testing.subprocesses import ALONE, NO_AUTOLOAD, PYTEST, is_listening, run
from tests.tools.processes import ROOT, until

if TYPE_CHECKING:
    from pathlib import Path


needs_pythonpath = pytest.mark.skipif(
    bool(sys.flags.ignore_environment), reason="embedded Python ignores PYTHONPATH"
)

ISOLATION = """
import os
import pytest
from hraftd.client import Closed
from hraftd.client.blocking import Client

left = []

@pytest.mark.parametrize("round", range(3))
def test_no_state_leaks_from_earlier_tests(hraftd_client, hraftd_endpoint, round):
    client = hraftd_client
    assert client.list().items == ()
    client.set("session", "x", ttl=60)
    client.lock("lock", 60, wait=0).__enter__()
    watch = client.watch().__enter__()
    for address, mirror in left:
        assert address != hraftd_endpoint
        with pytest.raises(Closed):
            len(mirror)
    left.append((hraftd_endpoint, client.mirror().start()))
    if round == 1:
        client.close()

def test_fixture_points_the_environment_at_its_node(hraftd_client, hraftd_endpoint):
    assert hraftd_endpoint.startswith("127.0.0.1:")
    ours = {name for name in os.environ if name.startswith("HRAFTD_")}
    assert ours == {"HRAFTD_ENDPOINTS"}
    with Client.from_env() as own:
        own.set("a", "1")
    assert hraftd_client.value("a") == "1"

@pytest.fixture
def earlier_patch(monkeypatch):
    monkeypatch.delenv("HRAFTD_ENDPOINTS")

def test_undo_keeps_the_node(earlier_patch, hraftd_endpoint, monkeypatch):
    monkeypatch.setenv("HRAFTD_USER", "patched")
    monkeypatch.undo()
    assert "HRAFTD_USER" not in os.environ
    assert os.environ["HRAFTD_ENDPOINTS"] == hraftd_endpoint
    assert "HRAFTD_SECURE" not in os.environ

@pytest.fixture
def unchanged_environment():
    before = os.environ["HRAFTD_ENDPOINTS"]
    yield
    assert os.environ["HRAFTD_ENDPOINTS"] == before

def test_patches_may_be_requested_before_the_fixture(
    unchanged_environment, monkeypatch, hraftd_endpoint
):
    assert os.environ["HRAFTD_ENDPOINTS"] == hraftd_endpoint
    monkeypatch.setenv("HRAFTD_ENDPOINTS", "patched")

def test_environment_is_restored_after_the_fixture_ends():
    assert os.environ["HRAFTD_ENDPOINTS"] == "not an address"
    assert os.environ["HRAFTD_SECURE"] == "missing"
"""

USERS_VARIABLES = {
    "HRAFTD_ENDPOINTS": "not an address",
    "HRAFTD_SECURE": "missing",
    "HRAFTD_TYPO": "1",
}


@pytest.mark.medium
def test_fixture_gives_each_test_a_fresh_store(tmp_path: Path) -> None:
    output = run(tmp_path, ISOLATION, PYTEST + ALONE, **NO_AUTOLOAD, **USERS_VARIABLES)
    # ISOLATION has three rounds of its first test, and four other tests.
    assert output.splitlines()[-1].startswith("7 passed in"), output
    assert {path.name for path in tmp_path.iterdir()} <= {
        "test_suite.py",
        "__pycache__",
    }


@pytest.mark.slow
def test_unused_plugin_causes_no_extra_imports_or_warnings(tmp_path: Path) -> None:
    """The entry point finds the plugin, even if hraftd was imported before pytest."""
    suite = """
import sys

def test_only_the_plugin_is_imported_from_hraftd_and_nothing_from_twisted():
    loaded = {name for name in sys.modules if name.startswith(("hraftd", "twisted"))}
    assert loaded == {"hraftd", "hraftd.testing", "hraftd.testing.plugin"}
"""
    main = "import hraftd, pytest, sys; pytest.main(sys.argv[1:])"
    others = ["-p", "no:twisted", "-p", "no:schemathesis"]
    output = run(tmp_path, suite, [sys.executable, "-c", main, *PYTEST[3:], *others])
    assert output.splitlines()[-1].startswith("1 passed in"), output


@pytest.mark.slow
def test_fixture_works_with_xdist_twisted_asyncio_and_the_cli(tmp_path: Path) -> None:
    suite = """
import asyncio, subprocess, sys
import pytest, pytest_twisted
from hraftd.client import Client, aio

@pytest.mark.parametrize("round", range(4))
@pytest_twisted.ensureDeferred
async def test_twisted_client_can_set_a_key(hraftd_client, hraftd_endpoint, round):
    async with Client(hraftd_endpoint) as client:
        await client.set("a", "1", if_absent=True)
    assert hraftd_client.value("a") == "1"

def test_asyncio_client_can_write_to_the_fixture_node(hraftd_client):
    asyncio.run(aio.Client.from_env().set("a", "1", if_absent=True))
    assert hraftd_client.value("a") == "1"

def test_cli_can_write_to_the_fixture_node(hraftd_client):
    subprocess.run([sys.executable, "-m", "hraftd", "set", "a", "1"], check=True)
    assert hraftd_client.value("a") == "1"
"""
    output = run(tmp_path, suite, [*PYTEST[:4], "-n", "2", "-p", "no:schemathesis"])
    assert output.splitlines()[-1].startswith("6 passed"), output


@pytest.mark.slow
def test_fixture_node_exits_when_pytest_is_killed(tmp_path: Path) -> None:
    suite = """
import os, pathlib, signal

def test_kill_pytest_while_the_node_is_running(hraftd_client, hraftd_endpoint):
    hraftd_client.set("a", "1")
    pathlib.Path("address").write_text(hraftd_endpoint)
    os.kill(os.getpid(), getattr(signal, "SIGKILL", signal.SIGTERM))
"""
    run(tmp_path, suite, PYTEST + ALONE, **NO_AUTOLOAD)
    address = (tmp_path / "address").read_text()
    until(lambda: not is_listening(address), "the node has ended")


@pytest.mark.slow
@needs_pythonpath
def test_fixture_reports_why_its_node_could_not_start(tmp_path: Path) -> None:
    (tmp_path / "sqlite3.py").write_text("raise ImportError('no SQLite here')")
    suite = """
def test_first_test_errors_during_fixture_setup(hraftd_client): pass
def test_second_test_also_errors_during_fixture_setup(hraftd_client): pass
"""
    output = run(tmp_path, suite, PYTEST + ALONE, **NO_AUTOLOAD)
    assert "cannot start a hraftd node for this test: the host process exited" in output
    assert "ImportError: no SQLite here" in output
    assert output.splitlines()[-1].startswith("2 errors"), output


@pytest.mark.slow
def test_controller_restarts_its_subprocess_if_it_was_killed() -> None:
    nodes = Controller([str(ROOT)])
    try:
        nodes.start_node()
        nodes._host._process.kill()
        nodes.stop_node()
        address = nodes.start_node()
        with Client(address) as client:
            client.set("a", "1")
        nodes.stop_node()
        assert not is_listening(address)
    finally:
        nodes.close()


@pytest.mark.slow
@needs_pythonpath
def test_controller_raises_if_its_subprocess_does_not_respond(
    tmp_path: Path, monkeypatch: Any
) -> None:
    (tmp_path / "hraftd.py").write_text("input(); input()")
    monkeypatch.setattr(controller, "_RESPONSE_TIMEOUT", 0.1)
    with pytest.raises(HostError, match=r"did not respond within 0\.1 s"):
        Controller([str(tmp_path)]).start_node()
