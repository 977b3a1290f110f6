"""
Runs the examples in the previous release's manual with today's code.

Each release has tests that run its own manual. This command takes those tests and the
manual from git, and runs them with this checkout's package. The tests' helpers are also
today's, because they use private names. Arguments are passed to pytest::

    python -m tests.released.manual -k http-api
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path
from xml.etree import ElementTree

from attrs import frozen

from tests.integration.releases import PREVIOUS, RELEASED, extract
from tests.tools.processes import ROOT, environment

#: The tests that run examples, relative to ``tests``. Each runs a page of commands, a
#: section of such a page, or some of the Python examples.
EXAMPLES = (
    "integration/test_pages.py::"
    "test_documented_commands_run_and_print_the_documented_output",
    "integration/test_administration.py::"
    "test_documented_backup_commands_never_save_an_error_as_a_backup",
    "integration/test_replacing_etcd.py",
    "replicated/test_examples.py",
    "replicated/test_operation.py::"
    "test_documented_leader_task_runs_on_real_and_simulated_members",
    "replicated/test_simulate.py::test_simulation_example_in_the_docs_passes",
    "client/test_documents.py",
    "client/test_recipes.py",
    "client/test_secure.py::test_documented_https_example_runs",
)

#: The manual, and the files that its examples and their tests need.
_MANUAL = "README.rst", "docs", "conf", "setup.py"


@frozen
class Correction:
    """An edit to a page or a test of a release, which no longer applies to the next."""

    release: str
    file: str
    old: str
    new: str
    #: Why the change breaks no program that was written for that release.
    reason: str

    def apply(self, tree: Path) -> None:
        text = (tree / self.file).read_text("utf-8")
        assert text.count(self.old) == 1, f"{self.file} must have {self.old!r} once"
        (tree / self.file).write_text(text.replace(self.old, self.new), "utf-8")
        print(f"corrected {self.file}: {self.reason}", flush=True)


_NOTICE = "a command may add a notice on standard error"

#: A new cluster of 3.0.0 begins with one more entry. The first two edits let a printed
#: index be that much higher, and the others raise those that a reader copies from it.
_HIGHER_INDEXES = (
    ("tests/integration/terminal.py", "_FIRST_WRITE = 8", "_FIRST_WRITE = 3"),
    ("tests/integration/terminal.py", "_more_entries = 0", "_more_entries = 1"),
    ("docs/reference/command-line.rst", "--if-index 10", "--if-index 11"),
    ("docs/reference/command-line.rst", "--after 11", "--after 12"),
    (
        "docs/reference/http-api.rst",
        r'\"9\"" localhost:11000/key/config -d "debug = t',
        r'\"10\"" localhost:11000/key/config -d "debug = t',
    ),
    ("docs/reference/http-api.rst", "&at=13", "&at=14"),
    ("docs/reference/http-api.rst", "&after=13", "&after=14"),
    ("docs/reference/http-api.rst", "Since: 18", "Since: 19"),
)

CORRECTIONS = (
    *(Correction("2.0.0", *it, "no index is promised") for it in _HIGHER_INDEXES),
    Correction(
        "2.0.0",
        "docs/reference/cluster-api.rst",
        '"users": null, "admin_passwords": null,\n'
        '     "trusted_cas": null, "issuing_ca": null, "etcd_auth": null,',
        '"users": null, "users_revision": null, "admin_passwords": null,\n'
        '     "trusted_cas": null, "issuing_ca": null, "etcd_auth": null,\n'
        '     "etcd_flags": false,',
        "a release may add a field to a response",
    ),
    Correction(
        "2.0.0",
        "docs/reference/command-line.rst",
        "$ hraftd history lock\n",
        "$ hraftd history lock 2>&1 | grep -v 'only in memory'\n",
        _NOTICE,
    ),
    Correction(
        "2.0.0",
        "docs/reference/security.rst",
        "$ hraftd user secure app write:app/ read:config/",
        "$ hraftd user secure app write:app/ read:config/ 2>/dev/null",
        _NOTICE,
    ),
    Correction(
        "2.0.0",
        "docs/guide/replacing-etcd.rst",
        "$ hraftd user secure patroni write:etcd/",
        "$ hraftd user secure patroni write:etcd/ 2>/dev/null",
        _NOTICE,
    ),
    Correction(
        "2.0.0",
        "tests/client/test_secure.py",
        "from hraftd.security.directory import add_user, make_directory",
        "from hraftd.security.directory import make_directory\n"
        "from tests.tools.users import add_user",
        "the test's set-up uses a private name",
    ),
)


def assemble(tree: Path) -> None:
    """Fill a folder with today's code, and the old manual with its tests."""
    for package in ("hraftd", "twisted", "tests"):
        shutil.copytree(ROOT / package, tree / package)
    # It configures pytest, and declares the marks that today's helpers use.
    shutil.copy(ROOT / "pyproject.toml", tree)
    # One page copies a whole checkout, but runs nothing from these folders.
    for folder in ("benchmarks", "spec"):
        (tree / folder).mkdir()
    tests = {f"tests/{name.partition('::')[0]}" for name in EXAMPLES}
    extract(RELEASED[PREVIOUS], tree, *_MANUAL, *tests)
    for correction in CORRECTIONS:
        if correction.release == PREVIOUS:
            correction.apply(tree)


def count_outcomes(report: Path) -> Counter[str]:
    """Return how many tests in a JUnit report passed, failed and were skipped."""
    outcomes: Counter[str] = Counter()
    for case in ElementTree.parse(report).iter("testcase"):
        tags = {child.tag for child in case}
        if tags & {"failure", "error"}:
            outcomes["failed"] += 1
        else:
            outcomes["skipped" if "skipped" in tags else "passed"] += 1
    return outcomes


def main() -> int:
    """Run the command; return 1 if an example fails, or if none runs."""
    with tempfile.TemporaryDirectory(prefix="hraftd-manual-") as folder:
        tree, report = Path(folder), Path(folder, "report.xml")
        try:
            assemble(tree)
        except LookupError as error:
            sys.exit(str(error))
        done = subprocess.run(
            [
                *(sys.executable, "-m", "pytest", "--quiet", f"--junitxml={report}"),
                "--numprocesses=3",
                *(f"tests/{name}" for name in EXAMPLES),
                *sys.argv[1:],
            ],
            cwd=tree,
            env=environment({"PYTHONPATH": folder}),
        )
        outcomes = count_outcomes(report) if report.exists() else Counter()
    print(
        f"pages and examples of {PREVIOUS}'s manual: {outcomes['passed']} passed, "
        f"{outcomes['failed']} failed, {outcomes['skipped']} skipped"
    )
    return 0 if done.returncode == 0 and outcomes["passed"] else 1


if __name__ == "__main__":
    sys.exit(main())
