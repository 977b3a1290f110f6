"""
Runs tests against mutations. Each public function needs a fresh process.

A process collects the tests once, and forks for each mutation. Its children share the
reactor's file descriptors, so only one of them runs at a time.
"""

import faulthandler
import os
import signal
import sys
from collections import Counter
from contextlib import suppress
from itertools import zip_longest
from multiprocessing import RawValue
from pathlib import PurePath
from tempfile import TemporaryDirectory
from time import monotonic, process_time
from zlib import crc32

import pytest

from tests.mutants.sampled.mutations import Switches

#: A test counts as hung after ten times its usual duration, plus these seconds.
_PATIENCE = 10

#: A mutated loop may allocate without end.
_MOST_BYTES = 6 * 2**30


class _Loop:
    """A pytest plugin that calls a function instead of running the collected tests."""

    def __init__(self, function):
        self._function = function
        self.result = None

    def pytest_runtestloop(self, session):
        if not session.testsfailed and session.items:
            session.config.pluginmanager.unregister(name="terminalreporter")
            self.result = self._function(session.items)
        return True


def _with_tests(paths, switches, function):
    """Collect the tests at these paths, or all but the slow ones, for a function."""
    sys.meta_path.insert(0, switches)
    loop = _Loop(function)
    # To rewrite assertions, pytest would import hraftd's modules itself.
    options = "-qq", "-n0", "--assert=plain", "--tb=line", "-p", "no:cacheprovider"
    with TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        selection = paths or ["-m", "not slow"]
        pytest.main([*options, f"--basetemp={folder}", *selection], [loop])
    if loop.result is None:
        raise SystemExit("could not collect the tests")
    return loop.result


def _passes(item, following):
    failures = item.session.testsfailed
    item.ihook.pytest_runtest_protocol(item=item, nextitem=following)
    return item.session.testsfailed == failures


def measure_coverage(mutations, paths, jobs, job):
    """Return, for each mutation's id, the durations of this job's tests of its code."""
    switches = Switches(mutations)

    def measure(items):
        covering = {each.id: {} for each in mutations}
        own = [item for item in items if crc32(bytes(item.path)) % jobs == job]
        for item, following in zip_longest(own, own[1:]):
            switches.reached.clear()
            began = monotonic()
            if not _passes(item, following):
                print(f"left out, since it fails anyway: {item.nodeid}", flush=True)
                continue
            for id in switches.reached.copy():
                covering[id][item.nodeid] = monotonic() - began
        return covering

    return _with_tests(paths, switches, measure)


def _most_promising_first(mutation, durations):
    """Order tests to prefer quick ones, those of the same package, and variety."""
    source = PurePath(mutation.path)
    # The larger packages of a node have test folders of their own.
    is_in_node = source.parts[1] == "node" and len(source.parts) > 3
    package = source.parts[2 if is_in_node else 1]
    taken, costs = Counter(), {}
    for test in sorted(durations, key=durations.get):
        file = PurePath(test.partition("::")[0])
        function = test.partition("[")[0]
        taken.update([file, function])
        closeness = (package in file.parts) + (source.stem in file.stem)
        costs[test] = durations[test] * taken[file] * taken[function] / 20**closeness
    return sorted(costs, key=costs.get)


def _run_forked(items, durations, seconds):
    """Run tests in a child; return how many passed, and whether the next one failed."""
    import resource

    passed = RawValue("i")
    child = os.fork()
    if child == 0:
        try:
            os.setsid()
            resource.setrlimit(resource.RLIMIT_AS, (_MOST_BYTES, _MOST_BYTES))
            nowhere = os.open(os.devnull, os.O_WRONLY)
            for item, following in zip_longest(items, items[1:]):
                if process_time() > seconds:
                    break
                timeout = _PATIENCE + 10 * durations[item.nodeid]
                faulthandler.dump_traceback_later(timeout, file=nowhere, exit=True)
                assert _passes(item, following)
                passed.value += 1
            os._exit(0)
        finally:
            os._exit(1)
    _, status = os.waitpid(child, 0)
    # Its tests may have left processes behind.
    with suppress(ProcessLookupError):
        os.killpg(child, signal.SIGKILL)
    return passed.value, status != 0


def count_killed(covering, paths, seconds, mutations):
    """Print the fate of each mutation, and return how many made a test fail."""
    switches = Switches(mutations)

    def try_one(mutation, items):
        durations = covering[mutation.id]
        while True:
            switches.active = mutation.id
            passed, has_failed = _run_forked(items, durations, seconds)
            switches.active = None
            if not has_failed:
                return False, f"SURVIVED {passed} of {len(durations)} tests"
            # The cause could also be the unusual order of the tests.
            control = items[: passed + 1]
            position, fails_anyway = _run_forked(control, durations, float("inf"))
            if not fails_anyway:
                return True, f"killed by {items[passed].nodeid}"
            del items[position]

    def try_all(items):
        by_name = {item.nodeid: item for item in items}
        killed = 0
        for each in mutations:
            names = _most_promising_first(each, covering[each.id])
            # The names of a few tests contain random parameters.
            tests = [by_name[name] for name in names if name in by_name]
            is_killed, fate = try_one(each, tests)
            killed += is_killed
            place = f"{each.path}:{each.line}"
            print(f"{each.id} {place} {each.description}\n    {fate}", flush=True)
        return killed

    return _with_tests(paths, switches, try_all)
