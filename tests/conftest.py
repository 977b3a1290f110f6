"""
Test selection and command-line options.

There are three tiers, which each file or test declares with a mark:

- *quick* tests have no mark. ``pytest`` alone runs them;
- tests for *every change* are ``medium`` or ``slow``, and ``-m`` selects either;
- tests for a *release* are ``release``, unless they are marked as ``every_change`` too.
  They count as slow, and ``-m exhaustive`` selects them.

All of these run in parallel. ``pytest tests/storage`` runs all tests in that folder,
and ``pytest tests`` runs everything.
"""

import gc
import os
import random
import re
import signal
import sys
import time
from functools import cache
from importlib import metadata
from pathlib import Path
from traceback import walk_stack
from typing import TYPE_CHECKING

import greenlet
import pytest
from hypothesis import settings
from twisted.trial.unittest import SynchronousTestCase

from tests.integration.releases import PREVIOUS
from tests.tools.seeds import SEED, VARIABLE

if TYPE_CHECKING:
    from collections.abc import Generator
    from types import FrameType

    from pytest_timeout import Settings

# Nothing that is imported for the tests becomes garbage, and scanning it would take
# seconds, both now and whenever a test checks for leaks.
gc.disable()

# pytest reads Twisted's version from the disk for each method of a test case.
metadata.version = cache(metadata.version)

# The same examples in every run, however busy the machine is (see
# tests/tools/seeds.py).
settings.register_profile(
    "hraftd", derandomize=VARIABLE not in os.environ, database=None, deadline=None
)
settings.load_profile("hraftd")

#: The marker expressions that select the quick tests, and only slow tests.
_QUICK = "not slow and not medium"
_ONLY_SLOW = "slow", "slow and not exhaustive", "exhaustive"

_MARKS_OF_WHOLE_FILE = re.compile(r"^pytestmark = .*?\n\n", re.M | re.S)
_TIER = re.compile(r"pytest\.mark\.(medium|slow|release|every_change)\b")

#: Files that take a minute or so, and so start first. One that started last would keep
#: one worker busy while the others are idle.
_LONGEST = (
    # These often wait, and CI runs its other stages beside the first tests.
    *("integration/test_patroni.py", "faults/test_runs.py", "page/test_tour.py"),
    *("integration/test_upgrade.py", "integration/test_pages.py"),
    *("integration/test_recovery.py", "integration/test_etcd_upgrade.py"),
    *("integration/test_systemd.py", "client/test_processes.py", "cli/test_dev.py"),
    *("integration/test_moving.py", "integration/test_following_advice.py"),
    *("integration/test_bootstrap.py", "integration/test_security_migration.py"),
    *("integration/test_memory.py", "integration/test_proxy_faults.py"),
    "integration/test_grpc_upgrade.py",
    # These keep a processor busy.
    *("simulator/test_whole.py", "replicated/test_processes.py", "page/test_stage.py"),
    *("project/test_docs_as_html.py", "specification/test_specification.py"),
    *("crashes/test_power_cuts.py", "crashes/test_failing_disk.py"),
    *("replicated/edits/test_edits.py", "replicated/test_simulate.py"),
    *("simulator/test_schedules.py", "replicated/test_examples.py"),
    *("course/test_examiner.py", "course/test_later_steps.py"),
    *("course/test_grading.py", "course/test_styles.py"),
)

#: Seconds of processor time that a test may take in CI without being marked as slow. On
#: a slow and busy machine, the longest medium tests need about twelve.
_MOST_SECONDS = 20.0

#: Seconds after which a slow test counts as hung. pyproject.toml has the others' limit.
_SLOW_TIMEOUT = 900

#: Fixtures that every test gets from pytest, its plugins or this file.
_FIXTURES_OF_ALL_TESTS = {
    "request",
    "twisted_greenlet",
    "_seeded_jitter",
    "_unthrottled_warnings",
}

#: More workers than this would spend most of their time importing the same modules.
_MOST_PROCESSES = 4


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add options to regenerate the transcripts and to send more API requests."""
    parser.addoption(
        "--regenerate-scenarios",
        action="store_true",
        help="write what really happens into tests/scenarios/*.txt",
    )
    parser.addoption(
        "--api-examples",
        type=int,
        help="make up so many requests of each kind from the API's description; "
        "without this, a few, in a short time",
    )


@pytest.hookimpl(tryfirst=True)
def pytest_configure() -> None:
    """
    Keep the processes that tests start from inheriting ignored signals.

    A shell ignores SIGINT and SIGQUIT for a background command, and ``nohup`` ignores
    SIGHUP. This hook runs first, because pytest-twisted also inspects the handlers.
    """
    for name, usual in (
        ("SIGINT", signal.default_int_handler),
        ("SIGQUIT", signal.SIG_DFL),
        # The tests still survive a hangup, but a handler is not inherited.
        ("SIGHUP", lambda *_: None),
    ):
        number = getattr(signal, name, None)
        if number is not None and signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, usual)


@pytest.fixture(autouse=True)
def _seeded_jitter() -> None:
    """Make the jitter of the client's backoff the same in every run."""
    random.seed(SEED)


@pytest.fixture(autouse=True)
def _unthrottled_warnings() -> None:
    """Keep the client's warnings in earlier tests from suppressing this test's."""
    if (log := sys.modules.get("hraftd.client.log")) is not None:
        log._throttle._topics.clear()


def _names_tests(config: pytest.Config) -> bool:
    """Return whether the command line selects files, folders or test names."""
    is_given = config.args_source is pytest.Config.ArgsSource.ARGS
    return is_given or bool(config.option.keyword)


@pytest.hookimpl(tryfirst=True)
def pytest_cmdline_main(config: pytest.Config) -> None:
    """If no tests are named, run in parallel, and by default only the quick tests."""
    given = config.option
    if _names_tests(config):
        return
    given.markexpr = given.markexpr or _QUICK
    # pytest-cov has decided by now that there is one process.
    if not config.pluginmanager.hasplugin("xdist") or vars(given).get("cov_source"):
        return
    # Each worker also runs this hook, and must not start workers of its own.
    if "PYTEST_XDIST_WORKER" not in os.environ and given.numprocesses is None:
        # Slow tests wait for timers, disks and processes much of the time.
        useful = (os.cpu_count() or 1) + (given.markexpr in _ONLY_SLOW)
        given.numprocesses = min(useful, _MOST_PROCESSES)
        given.dist = "loadfile"
    if given.markexpr in _ONLY_SLOW:
        # Otherwise a file with many tests would start before one that takes long.
        given.loadscopereorder = False


def _place(path: Path) -> str:
    return path.relative_to(Path(__file__).parent).as_posix()


def _is_exhaustive(item: pytest.Item) -> bool:
    """Return whether a slow test runs only before a release."""
    if item.get_closest_marker("release"):
        return not item.get_closest_marker("every_change")
    # So does one that runs a release older than the previous one.
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    return parameters.get("released", PREVIOUS) != PREVIOUS


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """
    Do not even import a file if none of its tests can be selected.

    Each worker would spend seconds on those imports.
    """
    if collection_path.suffix != ".py" or _names_tests(config):
        return None
    source, asked_for = collection_path.read_text("utf-8"), config.option.markexpr
    of_file = {*_TIER.findall("".join(_MARKS_OF_WHOLE_FILE.findall(source)))}
    of_any, slow = {*_TIER.findall(source)}, {"slow", "release"}
    if asked_for == _QUICK:
        return bool(of_file) or None
    if asked_for == "not slow":
        return bool(of_file & slow) or None
    if asked_for == "medium":
        return bool(of_file & slow) or "medium" not in of_any or None
    if asked_for == "slow and not exhaustive":
        return not of_any & {"slow", "every_change"} or None
    if asked_for in _ONLY_SLOW:
        return not of_any & slow or None
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(
    config: pytest.Config, items: list[pytest.Item]
) -> None:
    """Derive the marks that select a tier, and begin with the longest tests."""
    for item in items:
        if item.get_closest_marker("release"):
            item.add_marker("slow")
        if not item.get_closest_marker("slow"):
            continue
        if _is_exhaustive(item):
            item.add_marker("exhaustive")
        if not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(_SLOW_TIMEOUT))
    if config.option.markexpr in _ONLY_SLOW:
        ranks = {file: rank for rank, file in enumerate(_LONGEST)}
        items.sort(key=lambda item: ranks.get(_place(item.path), len(ranks)))


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer(settings: Settings) -> Generator[None, object, object]:
    """
    Make a timeout fail the test, although Twisted logs exceptions and carries on.

    Windows has no alarm signal, so a timeout ends the process there.
    """
    result = yield
    if settings.method != "signal":
        return result
    fail, waiting = signal.getsignal(signal.SIGALRM), greenlet.getcurrent()

    def expire(number: int, frame: FrameType | None) -> None:
        from twisted.internet import reactor

        # A Deferred's callback may swallow this exception, but perhaps not the next.
        signal.setitimer(signal.ITIMER_REAL, settings.timeout)
        try:
            fail(number, frame)
        except pytest.fail.Exception as timeout:
            modules = (
                each.f_globals.get("__name__", "") for each, _ in walk_stack(frame)
            )
            if not any(module.startswith("tests.") for module in modules):
                # The test awaits a Deferred, while another greenlet runs the reactor.
                reactor.callFromThread(waiting.throw, timeout)
            raise

    signal.signal(signal.SIGALRM, expire)
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Fail a main feature's test if it is skipped although CI installed its tools."""
    report = yield
    is_required = "CI_HAS_PROGRAMS" in os.environ
    if report.skipped and is_required and item.get_closest_marker("every_change"):
        report.outcome, report.longrepr = "failed", f"skipped: {report.longrepr}"
    return report


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Fail a test case that trial could not run, since CI gives trial only a sample."""
    case = getattr(item, "cls", None)
    if case is None or not issubclass(case, SynchronousTestCase):
        return
    # pytest provides a fixture of its own for setUpClass.
    needs = {name for name in item.fixturenames if not name.startswith("_unittest_")}
    needs -= _FIXTURES_OF_ALL_TESTS
    if case.setUpClass.__func__ is not SynchronousTestCase.setUpClass.__func__:
        needs.add("setUpClass")
    assert not needs, f"trial cannot run this test case, which needs {sorted(needs)}"


def pytest_collection_finish() -> None:
    """Enable garbage collection, but only for objects created from now on."""
    gc.enable()
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(
    item: pytest.Item, nextitem: pytest.Item | None
) -> Generator[None, object, object]:
    """
    After each file, collect its garbage once and exclude the rest from later scans.

    Some tests run the collector, which would otherwise rescan the objects of all
    earlier tests.
    """
    result = yield
    if nextitem is not None and nextitem.path != item.path:
        gc.collect()
        gc.freeze()
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """
    In CI, fail a test that takes long and is not marked as slow.

    Without this the quick suite would not stay quick. Wine takes up to three times as
    long as Linux, so the limit does not hold for Windows.
    """
    began = time.process_time()
    result = yield
    seconds = time.process_time() - began
    is_limited = "CI" in os.environ and os.name == "posix"
    if is_limited and not item.get_closest_marker("slow"):
        assert seconds < _MOST_SECONDS, f"it took {seconds:.1f} s: mark it as slow"
    return result
