"""A teacher marks a folder, with a real process for each file."""

import csv
import json
import shlex
import signal
import subprocess
import sys

import psutil
import pytest

from tests.course import later_mistakes
from tests.course.commands import COURSE, course
from tests.course.later_mistakes import with_edits
from tests.course.mistakes import MISTAKES, OTHER, edited, with_mistake
from tests.course.steps import solution_of
from tests.course.styles import STYLES

pytestmark = pytest.mark.release

MODEL = solution_of(6)


def with_habit(habit):
    return edited(MODEL, "on_timer", "if ", f"{habit}\n        if ")


def with_later_mistake(name):
    return with_edits(later_mistakes.MISTAKES[name][2:])


@pytest.fixture
def grade(tmp_path, monkeypatch):
    """Return a function that grades sources, and returns the output and the rows."""
    monkeypatch.chdir(tmp_path)

    def run(sources, options):
        for name, source in sources.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / f"{name}.py").write_text(source, "utf-8")
        words = f"grade . --jobs 1 --json marks.json {options}".split()
        output = course(*words, status=0, timeout=800)
        return output, json.loads((tmp_path / "marks.json").read_text())

    return run


def test_thirty_mixed_files_get_the_right_table(grade):
    passes, ends, fails = "pass " * 6, "FAIL " + "? " * 7, "FAIL " * 6
    flagged = passes + "- - imports a model solution"
    indirect = (
        "import importlib\nit = importlib.import_module('hraftd.course.solution')"
    )
    # Each file, and how its row begins.
    files = {
        "six": (MODEL, passes + "- -"),
        "eight": (with_edits([]), "pass " * 8),
        "other": (OTHER.read_text("utf-8"), passes + "- -"),
        "mentions": (f"# Not hraftd.course.solution\n{MODEL}", passes + "- -"),
        "chatty": (with_habit("print('x' * 10_000)"), passes + "- -"),
        **{name: (style(MODEL), passes + "- -") for name, style in STYLES.items()},
        "copy": ("from hraftd.course.solution import Server", flagged),
        "indirect": (f"{indirect}\nServer = it.Server", flagged),
        "unsaved": (with_mistake("vote not saved"), fails + "- - save"),
        "early": (with_mistake("commits too early"), "pass FAIL"),
        "longer": (with_mistake("longer log wins"), "pass pass FAIL"),
        "old": (with_mistake("commits old entries"), "pass " * 3 + "FAIL"),
        "forgets": (with_mistake("log not restored"), "pass " * 4 + "FAIL"),
        "reads": (with_mistake("reads at once"), "pass " * 5 + "FAIL - - read"),
        "late": (
            with_later_mistake("installs any snapshot"),
            passes + "FAIL FAIL late",
        ),
        "picky": (with_later_mistake("votes only for members"), passes + "pass FAIL"),
        "empty": ("", "FAIL " * 8 + "error"),
        "syntax": ("def", "FAIL " * 8 + "error"),
        "quits": ("raise SystemExit(0)", "FAIL " * 8 + "error"),
        "asks": (with_habit("input()"), fails + "- - error"),
        "exits": (with_habit("import os; os._exit(0)"), fails + "- - error"),
        "vanishes": ("import os; __import__(os.name)._exit(0)", ends + "exit"),
        "loops": (with_habit("while True: pass"), ends + "stuck"),
        "frozen": (with_habit("sum(range(10**18))"), ends + "stuck"),
        "prints": (with_habit("while True: print('x' * 10**6)"), ends + "stuck"),
        "writes": ("import os\nwhile True: os.write(1, b'x')", ends + "stuck"),
        "greedy": ("it = b'x' * 300 * 2**20\nwhile True: pass", ends + "memory"),
    }
    assert len(files) == 30
    sources = {name: source for name, (source, _) in files.items()}
    output, rows = grade(sources, "--seeds 7 --memory 200")
    print(output)
    lines = [" ".join(line.split()) for line in output.splitlines()]
    for name, (_, row) in files.items():
        assert any(line.startswith(f"{name}.py {row}".strip()) for line in lines), name
    assert {row["file"] for row in rows if row["flag"]} == {"copy.py", "indirect.py"}
    assert all(bool(row["rule"]) == (row["result"] == "failed") for row in rows)
    assert "Marked 240 of 240 steps" in output


def test_slow_file_is_ended_with_its_children(grade, tmp_path):
    child = [sys.executable, "-c", "import time; time.sleep(60)", str(tmp_path)]
    spawn = f"""import subprocess, sys
sys.child = getattr(sys, "child", None) or subprocess.Popen({child})\n"""
    _, rows = grade({"slow": spawn + MODEL}, "--seeds 100000 --steps 1-2 --timeout 4")
    assert [(row["result"], row["rule"]) for row in rows] == [
        ("failed", "time"),
        ("skipped", ""),
    ]
    assert all(it.info["cmdline"] != child for it in psutil.process_iter(["cmdline"]))


def test_file_that_ends_quickly_leaves_no_children(grade, tmp_path):
    child = [sys.executable, "-c", "import time; time.sleep(60)", str(tmp_path)]
    grade({"quick": f"import subprocess\nsubprocess.Popen({child})"}, "--steps 1")
    assert all(it.info["cmdline"] != child for it in psutil.process_iter(["cmdline"]))


def test_each_student_may_have_a_folder(grade):
    sources = {
        "a_1_assignsubmission_file/raft": "from helper import Server",
        "a_1_assignsubmission_file/helper": MODEL,
        "b/src/raft": "from helper import Server",
        "b/src/helper": with_mistake("vote not saved"),
        "b/.venv/raft": "",
        "__MACOSX/b/._raft": "",
        "c/mine": MODEL,
    }
    output, rows = grade(sources, "--steps 1 --seeds 1")
    assert {row["file"]: row["rule"] for row in rows} == {
        "a_1_assignsubmission_file/raft.py": "",
        "b/src/raft.py": "save",
    }
    assert "Skipping c: it has no raft.py" in output
    assert "MACOSX" not in output
    _, rows = grade({}, "--steps 1 --seeds 1 --name mine.py")
    assert [row["file"] for row in rows] == ["c/mine.py"]


def test_files_may_be_named_like_standard_modules(grade, tmp_path):
    sources = dict.fromkeys(["random", "trace"], MODEL)
    _, rows = grade(sources, "--steps 1 --seeds 1")
    assert [row["result"] for row in rows] == ["passed", "passed"]
    (tmp_path / "raft.py").write_text("from trace import Server")
    course("mark", "raft.py", "--step", "1", "--seeds", "1", status=0)


@pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX signals")
def test_interruption_ends_the_workers_and_shows_the_marks_so_far(tmp_path):
    (tmp_path / "a.py").write_text("def")
    (tmp_path / "b.py").write_text(MODEL, "utf-8")
    (marks := tmp_path / "marks.csv").write_text("earlier marks")
    options = ["--steps=1", "--seeds=100000", "--jobs=2", "--timeout=60"]
    with subprocess.Popen(
        [*COURSE, "grade", tmp_path, "--csv", marks, *options],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as teacher:
        assert any("Marked 1" in line for line in teacher.stdout)
        [worker] = psutil.Process(teacher.pid).children()
        teacher.send_signal(signal.SIGTERM)
        assert "a.py FAIL error b.py ?" in " ".join(teacher.stdout.read().split())
    assert teacher.returncode == 1
    assert not worker.is_running()
    assert marks.read_text() == "earlier marks"


def test_failure_can_be_replayed_where_its_page_cannot_be_written(tmp_path):
    (file := tmp_path / "raft.py").write_text(with_mistake("vote not saved"), "utf-8")
    file.with_suffix(".html").mkdir()
    output = course("mark", file, status=1)
    assert "Cannot write the story" in output
    assert "To replay it" in output


def test_names_stay_text_and_each_failure_can_be_replayed(grade, tmp_path):
    names = ["+1", "-1", "=1+1", "@a", "[red]é b's", "a;=1"]
    sources = dict.fromkeys(names, with_mistake("counts late votes"))
    output, rows = grade(sources, "--steps 1 --seed 5 --csv marks.csv --jobs 2")
    assert all(f"{name}.py" in output for name in names)
    with (tmp_path / "marks.csv").open(encoding="utf-8-sig") as file:
        cells = [row["file"].removesuffix(".py") for row in csv.DictReader(file)]
    assert cells == ["'+1", "'-1", "'=1+1", "'@a", "[red]é b's", "a;'=1"]
    for row in rows:
        assert row["rule"] == MISTAKES["counts late votes"][1]
        assert row["replay"].endswith("--seed 5")
        assert row["reason"] in course(*shlex.split(row["replay"])[3:], status=1)


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("empty", "no .py files"),
        ("nowhere", "Cannot use nowhere"),
        (". --csv nowhere/marks.csv", "Cannot write to"),
        (". --csv raft.py", "may be a student's file"),
        (". --steps 6-1", "a range such as 1-6"),
        (". --name /raft.py", "such as raft.py"),
        (". --jobs 0", "at least 1"),
    ],
)
def test_bad_argument_is_refused_before_marking(tmp_path, monkeypatch, words, expected):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "empty").mkdir()
    (tmp_path / "raft.py").touch()
    output = course("grade", *words.split())
    assert expected in output
    assert "Marked" not in output
