"""Whole suites whose program connects at import, under pytest, trial and unittest."""

import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from hraftd import Client
from hraftd.testing.store import TemporaryStore
from tests.project.pages import blocks, text_of
from tests.testing.subprocesses import ALONE, NO_AUTOLOAD, PYTEST, run
from tests.tools.processes import ROOT

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.slow

RECIPES = (ROOT / "docs/reference/recipes.rst").read_text("utf-8")

#: The Python code of each section that has any, by the name of a module for it.
_, *_PARTS = re.split(r"(?m)^(.+)\n-{4,}$", RECIPES)
MODULES = {
    title.lower().replace(" ", "_"): "\n".join(blocks(text, "python"))
    for title, text in zip(_PARTS[::2], _PARTS[1::2], strict=True)
    if blocks(text, "python")
}

#: The part of the Django example that starts a store.
_SETTINGS = text_of("docs/examples/django_site/shop/settings_for_tests.py")
STORE_MODULE = _SETTINGS.partition("from .settings")[0]


@pytest.fixture(scope="module")
def real_cluster() -> Iterator[str]:
    with TemporaryStore() as store:
        yield store.endpoint


@pytest.fixture
def developer(real_cluster: str) -> Iterator[dict[str, str]]:
    """Yield a developer's variables, and check that their cluster got no write."""
    with Client(real_cluster) as client:
        index = client.set("flags/checkout", "on")
        yield {**NO_AUTOLOAD, "HRAFTD_ENDPOINTS": real_cluster, "HRAFTD_TYPO": "1"}
        assert client.list().index == index


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """Return a folder with the recipes as modules, and the documented setting."""
    for name, source in MODULES.items():
        (tmp_path / f"{name}.py").write_text(source.replace("~/.cache", "cache"))
    [setting] = blocks(RECIPES, "toml")
    (tmp_path / "pyproject.toml").write_text(setting)
    return tmp_path


def test_every_recipe_can_be_tested(project: Path, developer: dict[str, str]) -> None:
    suite = Path(__file__).with_name("recipe_suite.py").read_text("utf-8")
    assert re.findall(r"def test_(\w+)", suite) == list(MODULES)
    output = run(project, suite, PYTEST + ALONE, **developer)
    assert re.match(r"\d+ passed(, 2 skipped)? in", output.splitlines()[-1]), output


def test_settings_from_a_dotenv_file_do_not_lead_to_the_real_cluster(
    project: Path, developer: dict[str, str]
) -> None:
    real = developer["HRAFTD_ENDPOINTS"]
    (project / ".env").write_text(f"HRAFTD_ENDPOINTS={real}\nHRAFTD_USER=app:secret\n")
    suite = """
import dotenv
from hraftd import Client

dotenv.load_dotenv(".env", override=True)
client = Client.from_env()

def test_write(hraftd_client):
    client.set("a", "1")
    assert hraftd_client.value("a") == "1"
"""
    assert "1 passed" in run(project, suite, PYTEST + ALONE, **developer)


#: Like pytest-django, this plugin imports the program before any conftest.py.
EARLY_PLUGIN = """
def pytest_load_initial_conftests():
    import feature_flags
"""

CONFTEST = """
import atexit
from hraftd import Client

client = Client.from_env()
client.set("imported", "yes")
atexit.register(lambda: Client.from_env().set("exited", "yes"))
"""

LEFTOVERS = """
import os, pathlib
import pytest
from conftest import client
from feature_flags import flags

@pytest.fixture(scope="class")
def wider():
    assert client.get("lock") is None
    client.set("flags/wider", "on")

def test_without_fixtures_the_store_is_empty_too():
    assert client.list().items == ()
    assert client.lock("lock", 60).acquire(blocking=False)

@pytest.mark.parametrize("round", range(3))
class TestLeftovers:
    def test_leave(self, wider, hraftd_client, hraftd_endpoint, monkeypatch, round):
        assert flags == {}
        assert client.list().items == ()
        monkeypatch.delenv("HRAFTD_ENDPOINTS")
        monkeypatch.undo()
        assert os.environ["HRAFTD_ENDPOINTS"] == hraftd_endpoint
        assert client.lock("lock", 60).acquire(blocking=False)
        flags.wait_for(hraftd_client.set("flags/a", "on"))
        pathlib.Path(f"address-{os.getpid()}").write_text(hraftd_endpoint)
"""


@pytest.mark.parametrize("workers", [0, 2])
def test_each_process_has_one_store_from_the_first_import_to_its_exit(
    project: Path, developer: dict[str, str], workers: int
) -> None:
    (project / "early.py").write_text(EARLY_PLUGIN)
    (project / "conftest.py").write_text(CONFTEST)
    line = [*PYTEST, *ALONE, "-p", "early", "-p", "xdist.plugin", f"-n{workers}"]
    output = run(project, LEFTOVERS, line, **developer)
    assert output.splitlines()[-1].startswith("4 passed in"), output
    addresses = {path.read_text() for path in project.glob("address-*")}
    assert len(addresses) == max(workers, 1)


def test_help_starts_no_node_and_reaches_no_cluster(
    project: Path, developer: dict[str, str]
) -> None:
    started = "import sys, pytest; sys.addaudithook(lambda event, _: "
    started += "event == 'subprocess.Popen' and print('STARTED')); pytest.main()"
    (project / "conftest.py").write_text(CONFTEST)
    with (project / "pyproject.toml").open("a") as settings:
        settings.write('\nfilterwarnings = ["error"]\n')
    line = [sys.executable, "-c", started, *ALONE, "--help"]
    # The warning about a typo would stop conftest.py before it writes.
    output = run(project, "", line, **developer | {"HRAFTD_TYPO": ""})
    assert "hraftd_shared_store (bool)" in output
    assert "STARTED" not in output


@pytest.mark.parametrize(
    ("conftest", "options", "advice"),
    [
        ('pytest_plugins = ["hraftd.testing.plugin"]', [], "the option -p hraftd"),
        ('import os; os.environ["HRAFTD_ENDPOINTS"] = "x"', ALONE, "has changed"),
    ],
)
def test_suite_that_would_miss_the_store_is_refused(
    project: Path,
    developer: dict[str, str],
    conftest: str,
    options: list[str],
    advice: str,
) -> None:
    (project / "conftest.py").write_text(conftest)
    output = run(project, CONFTEST, PYTEST + options, **developer)
    assert re.fullmatch(f"ERROR: hraftd_shared_store .*{advice}.*", output.strip())


CASES = """
import unittest
from feature_flags import flags, is_enabled
from settings_for_django import SECRET_KEY
from hraftd import Client
from suite import STORE

class Flags(unittest.TestCase):
    def setUp(self):
        STORE.clear()

    def test_first(self):
        self.assertEqual(SECRET_KEY, "only for tests")
        self.assertFalse(is_enabled("checkout"))
        with Client.from_env() as client:
            flags.wait_for(client.set("flags/checkout", "on"))
        self.assertTrue(is_enabled("checkout"))

    test_second = test_first
"""


@pytest.mark.parametrize(
    ("runner", "verdict"),
    [(["unittest"], "OK"), (["twisted.trial", "suite"], "PASSED (successes=2)")],
)
def test_documented_store_works_without_pytest(
    project: Path, developer: dict[str, str], runner: list[str], verdict: str
) -> None:
    (project / "pytest.py").write_text("raise ImportError")
    (project / "suite").mkdir()
    (project / "suite/__init__.py").write_text(STORE_MODULE)
    (project / "suite/test_flags.py").write_text(CASES)
    output = run(project, "", [sys.executable, "-m", *runner], **developer)
    assert "Ran 2 tests" in output
    assert output.splitlines()[-1] == verdict, output


@pytest.mark.skipif(sys.platform == "win32", reason="there is no fork")
def test_store_is_emptied_for_tests_that_run_in_a_forked_child(
    project: Path, developer: dict[str, str]
) -> None:
    """That is what pytest-forked does."""
    suite = """
import os

if child := os.fork():
    os._exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))

def test_first(hraftd_client):
    hraftd_client.set("a", "1")

def test_second(hraftd_client):
    assert hraftd_client.get("a") is None
"""
    assert "2 passed" in run(project, suite, PYTEST + ALONE, **developer)
