"""
Plants a bug, and runs schedules of the simulator, or unit tests, until one fails.

Each bug is planted in a separate process, which imports the module through
:class:`_Planter`. That changes the source before it is compiled, so the files are never
modified.
"""

import gc
import json
import re
import subprocess
import sys
from importlib import import_module
from importlib.abc import MetaPathFinder
from importlib.machinery import PathFinder, SourceFileLoader
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import asdict, frozen

from tests.mutants.catalogue import MUTANTS, Mutant
from tests.mutants.laws import LAW_MUTANTS

if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec
    from types import CodeType, ModuleType

#: The unit tests that should detect a bug. The simulator's tests depend on luck.
_FOLDERS = ("tests/raft", "tests/scenarios", "tests/server", "tests/gateway")

ALL_MUTANTS = (*MUTANTS, *LAW_MUTANTS)

#: Seconds that a schedule may take. It takes up to six on a quiet machine.
PATIENCE = 120


@frozen
class Verdict:
    """The result of the schedules that were run against one mutant."""

    #: How many schedules were run.
    schedules: int
    #: The seed that failed; ``None`` if all passed.
    seed: int | None
    #: What was wrong.
    sentence: str


def check_up_to_date(mutant: Mutant) -> None:
    """
    Make sure that this bug can be planted in exactly one place, and its test exists.

    :raises AssertionError: if not.
    """
    spec = find_spec(mutant.module)
    assert spec is not None, f"there is no {mutant.module}"
    assert spec.origin is not None
    count = Path(spec.origin).read_text("utf-8").count(mutant.right)
    assert count == 1, (
        f"the old text occurs {count} times in {mutant.module}; bring the mutant "
        "up to date"
    )
    if mutant.caught_by is not None:
        file, *names = mutant.caught_by.split("::")
        defined = re.findall(r"(?:def|class) (\w+)", Path(file).read_text("utf-8"))
        assert {*names} <= {*defined}, f"there is no {mutant.caught_by}"


class _Loader(SourceFileLoader):
    def __init__(self, name: str, path: str, mutant: Mutant) -> None:
        super().__init__(name, path)
        self._mutant = mutant

    def get_code(self, fullname: str) -> CodeType:
        # The cache of compiled modules is neither read nor written.
        text = Path(self.path).read_text("utf-8")
        wrong = text.replace(self._mutant.right, self._mutant.wrong)
        return compile(wrong, self.path, "exec", dont_inherit=True)


class _Planter(MetaPathFinder):
    def __init__(self, mutant: Mutant) -> None:
        self._mutant = mutant

    def find_spec(
        self,
        fullname: str,
        path: Sequence[str] | None,
        target: ModuleType | None = None,
    ) -> ModuleSpec | None:
        if fullname != self._mutant.module:
            return None
        spec = PathFinder.find_spec(fullname, path, target)
        assert spec is not None
        assert spec.origin is not None
        spec.loader = _Loader(fullname, spec.origin, self._mutant)
        return spec


def hunt(mutant: Mutant, first_seed: int, schedules: int) -> Verdict:
    """
    Run schedules in another process until one fails with the bug.

    :raises RuntimeError: if that process fails itself.
    """
    return Verdict(**json.loads(_run(mutant, "planted", first_seed, schedules)))


def check_passes_without_bug(mutant: Mutant, seed: int) -> None:
    """
    Make sure that a schedule does not fail without the bug.

    :raises RuntimeError: if it fails.
    """
    verdict = Verdict(**json.loads(_run(mutant, "right", seed)))
    if verdict.seed is not None:
        raise RuntimeError(f"seed {seed} fails without it: {verdict.sentence}")


def failing_test(mutant: Mutant) -> str | None:
    """Return the first quick or medium test that fails with the bug, if one does."""
    # An error in a test's fixture counts, but an error in importing its file does not.
    failed = re.search(r"^(?:FAILED|ERROR) (\S+::\S+)", _run(mutant, "tested"), re.M)
    return failed and failed[1]


def check_test_passes(test: str) -> None:
    """
    Make sure that a test, or a file of tests, passes without any bug.

    :raises RuntimeError: if it does not.
    """
    process = subprocess.run(
        [sys.executable, "-m", "pytest", "-x", "-q", test],
        capture_output=True,
        text=True,
        check=False,
    )
    if process.returncode:
        raise RuntimeError(f"{test} fails without it\n{process.stdout[-3000:]}")


def _run(mutant: Mutant, how: str, first_seed: int = 0, schedules: int = 1) -> str:
    words = map(str, (ALL_MUTANTS.index(mutant), how, first_seed, schedules))
    process = subprocess.run(
        [sys.executable, "-m", "tests.mutants.planting", *words],
        capture_output=True,
        text=True,
        timeout=PATIENCE * (schedules + 1),
        check=False,
    )
    if process.returncode:
        raise RuntimeError(f"the hunt itself failed\n{process.stderr[-3000:]}")
    return process.stdout


def _run_here(mutant: Mutant, first_seed: int, schedules: int) -> Verdict:
    """Run schedules in this process until one fails."""
    from hraftd.simulator.runs import reduce_gc_frequency, silence
    from hraftd.simulator.schedule import Schedule, ScheduleFailed
    from hraftd.simulator.whole.schedule import SECONDS, WholeSchedule

    silence()
    reduce_gc_frequency()
    for seed in range(first_seed, first_seed + schedules):
        gc.collect()
        try:
            if mutant.test is not None:
                _run_test(mutant.test, seed)
            elif mutant.is_whole:
                WholeSchedule(seed, mutant.seconds or SECONDS, only=mutant.only).run()
            else:
                Schedule(seed, only=mutant.only, agrees=mutant.agrees).run()
        except ScheduleFailed as failure:
            wrong = failure.__cause__
            # A traceback would have the paths of the machine that ran it.
            text = str(wrong).partition("Traceback (most recent call last)")[0]
            sentence = f"{type(wrong).__name__}: {text.rstrip()}"
            return Verdict(seed - first_seed + 1, seed, sentence[:300])
    return Verdict(schedules, None, "")


def _run_test(module: str, seed: int) -> None:
    """Run a randomized test with one seed, and fail as a schedule does."""
    from hraftd.simulator.schedule import ScheduleFailed

    run = import_module(module).run
    try:
        run(seed)
    except Exception as error:
        raise ScheduleFailed(str(error)) from error


def _main(number: str, how: str, *numbers: str) -> None:
    mutant = ALL_MUTANTS[int(number)]
    if how != "right":
        assert mutant.module not in sys.modules, "it is too late to plant anything"
        sys.meta_path.insert(0, _Planter(mutant))
    if how == "tested":
        import pytest

        # The layers inside hraftd.node have test folders of their own.
        _, package, inner, *_ = mutant.module.split(".")
        is_layer = package == "node" and Path("tests", inner).is_dir()
        own = f"tests/{inner if is_layer else package}"
        paths = [mutant.caught_by] if mutant.caught_by else [own, *_FOLDERS]
        # hraftd has a pytest plugin, so pytest would import all its modules itself, to
        # rewrite their assertions, and nothing would be planted.
        options = ["-x", "-rfE", "--tb=no", "--assert=plain"]
        pytest.main([*options, "-m", "not slow", *dict.fromkeys(paths)])
    else:
        sys.stdout.write(json.dumps(asdict(_run_here(mutant, *map(int, numbers)))))


if __name__ == "__main__":
    _main(*sys.argv[1:])
