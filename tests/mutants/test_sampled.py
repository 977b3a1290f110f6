"""The sampled mutants do what their descriptions say, and their fates are right."""

import shutil
import subprocess
import sys

import pytest

from tests.mutants.sampled.mutations import (
    ROOT,
    SWITCH,
    changed_lines,
    compile_with_switches,
    find_mutations,
)

pytestmark = pytest.mark.release

SOURCE = '''
def f(a, b):
    """Neither this nor the assertion is mutated."""
    assert a < 100
    results = [a + b, min(a, b), a < 2 or not b]
    results.append("end")
    return results
'''


def test_each_switch_causes_only_its_own_slip():
    ids = {each.description: each.id for each in find_mutations(SOURCE, "f.py")}
    code = compile_with_switches(SOURCE, "f.py", ids.values())

    def result(active):
        module = {SWITCH: lambda id: id == active}
        exec(code, module)
        return module["f"](2, 3)

    assert result(None) == [5, 2, False, "end"]
    assert {description: result(id) for description, id in ids.items()} == {
        "f: a + b -> a": [2, 2, False, "end"],
        "f: min(a, b) -> a": [5, 2, False, "end"],
        "f: min(a, b) -> b": [5, 3, False, "end"],
        "f: a < 2 or not b -> a < 2": [5, 2, False, "end"],
        "f: a < 2 or not b -> not b": [5, 2, False, "end"],
        "f: a < 2 -> a <= 2": [5, 2, True, "end"],
        "f: results.append('end') -> pass": [5, 2, False],
    }


@pytest.mark.skipif(not shutil.which("git"), reason="install git")
def test_changed_lines_are_the_new_ones_of_the_product(tmp_path):
    def git(*arguments):
        identity = "-c", "user.name=test", "-c", "user.email=test@example.org"
        subprocess.run(["git", *identity, *arguments], cwd=tmp_path, check=True)

    (tmp_path / "hraftd/simulator").mkdir(parents=True)
    (edited := tmp_path / "hraftd/edited.py").write_text("a\nb\nc\nd\ne\n")
    (moved := tmp_path / "hraftd/old.py").write_text(SOURCE)
    git("init")
    git("add", ".")
    git("commit", "-m", "first")
    edited.write_text("b\nC\nd\nx\ny\ne\n")
    moved.rename(tmp_path / "hraftd/new.py")
    (tmp_path / "hraftd/simulator/tool.py").write_text("tool\n")
    git("add", ".")
    assert changed_lines("HEAD", tmp_path) == {
        ("hraftd/edited.py", number) for number in (2, 4, 5)
    }


@pytest.mark.skipif(sys.platform != "linux", reason="the command needs Linux")
def test_only_a_test_that_fails_because_of_the_mutant_kills_it(tmp_path):
    path = "hraftd/node/kv/etcd/layout.py"
    mutations = find_mutations((ROOT / path).read_text("utf-8"), path)
    ids = {each.description: each.id for each in mutations}
    noticed = ids["__contains__: name < self.end -> name <= self.end"]
    missed = ids["__contains__: self.end is None or name < self.end -> name < self.end"]
    (tests := tmp_path / "test_span.py").write_text(
        "from hraftd.node.kv.etcd.layout import Span\n"
        "def test_broken(): assert 'z' in Span('', 'a', 'b')\n"
        "def test_end(): assert 'b' not in Span('', 'a', 'b')\n"
    )
    command = sys.executable, "-m", "tests.mutants.sampled", noticed, missed
    output = subprocess.check_output(
        [*command, "--jobs=1", "--tests", tests], cwd=ROOT, text=True
    )
    *_, first_fate, _, second_fate, score = output.splitlines()
    assert first_fate.endswith("::test_end")
    assert second_fate.strip() == "SURVIVED 1 of 1 tests"
    assert score == "killed 1 of 2"
