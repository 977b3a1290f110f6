"""The excerpts, functions and exercises of "Raft in an afternoon" match the code."""

import re
import shlex
import shutil
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from docs.extensions.places import place_of
from tests.project.pages import ROOT, blocks, commands, literals, sections, text_of

if TYPE_CHECKING:
    from pathlib import Path

PAGE = text_of("docs/learning/afternoon.rst")


def subsections(title: str) -> list[str]:
    return re.split(r"^.+\n~{4,}\n", sections(PAGE)[title], flags=re.M)[1:]


#: Each names a file first, shows an edit, and quotes the simulator's error last.
EXERCISES = subsections("Break three rules")[:3]

each_exercise = pytest.mark.parametrize("exercise", EXERCISES, ids=["1", "2", "3"])


def edited_source(exercise: str) -> tuple[str, str]:
    """Return the path of the exercise's file, and its text after the edit."""
    path = literals(exercise)[0]
    [diff] = blocks(exercise, "diff")
    old, new = ("".join(re.findall(f"^[{sign}](.*\n)", diff, re.M)) for sign in "-+")
    source = text_of(path)
    assert source.count(f"\n{old}") == 1, f"update the page's edit of {path}"
    return path, source.replace(old, new)


def test_excerpts_occur_in_their_transcripts() -> None:
    for text in subsections("Read three transcripts"):
        excerpts = blocks(text, "text")
        assert excerpts
        for excerpt in excerpts:
            assert excerpt in text_of(literals(text)[0])


def test_each_function_is_included_from_the_file_that_defines_it() -> None:
    functions = subsections("Read eight functions")
    assert len(functions) == 8
    for text in functions:
        [path] = re.findall(r"literalinclude:: \.\./\.\./(.+)", text)
        [method] = re.findall(r":pyobject: (.+)", text)
        name = f"{path.removesuffix('.py').replace('/', '.')}.{method}"
        assert name in literals(text)
        assert place_of(name).file == path


@each_exercise
def test_edit_applies_to_the_source(exercise: str) -> None:
    path, source = edited_source(exercise)
    compile(source, path, "exec")


@pytest.mark.slow
@each_exercise
def test_simulator_reports_the_quoted_error_after_the_edit(
    exercise: str, tmp_path: Path
) -> None:
    shutil.copytree(ROOT / "hraftd", tmp_path / "hraftd")
    path, source = edited_source(exercise)
    (tmp_path / path).write_text(source, "utf-8")
    [command] = commands(sections(PAGE)["Break three rules"])
    done = subprocess.run(
        [sys.executable, *shlex.split(command.line)[1:]],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=600,
        check=False,
    )
    assert done.returncode == 1, done.stdout + done.stderr
    assert literals(exercise)[-1] in done.stdout
