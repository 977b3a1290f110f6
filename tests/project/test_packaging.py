"""The contents of the sdist, the wheel and the systemd unit."""

import re
import shlex
import shutil
import subprocess
import sys
import tarfile
import zipfile
from importlib import metadata
from pathlib import Path

import pytest

import hraftd
from tests.project.imports import section
from tests.project.pages import blocks, text_of

ROOT = Path(__file__).parents[2]

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not (ROOT / "setup.py").exists(), reason="needs the checkout"),
]


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build an sdist, and a wheel out of that sdist, in a copy of the checkout."""
    folder = tmp_path_factory.mktemp("packaging")
    checkout = folder / "checkout"
    shutil.copytree(
        ROOT,
        checkout,
        ignore=shutil.ignore_patterns(
            *(
                ".git",
                ".venv",
                ".*_cache",
                ".hypothesis",
                "venv",
                "build",
                "dist",
                "*.egg-info",
                "__pycache__",
            ),
            *("dropin.cache", "node[0-9]"),
        ),
    )
    # Stray files that a checkout may contain, and that must not be packaged.
    (checkout / "twisted" / "plugins" / "dropin.cache").write_bytes(b"stale")
    (checkout / "node0").mkdir()
    (checkout / "node0" / "hraftd.sqlite3").write_bytes(b"data")
    _build(checkout, "build_sdist", folder)
    [sdist] = folder.glob("*.tar.gz")
    with tarfile.open(sdist) as archive:
        archive.extractall(folder / "unpacked")
    [unpacked] = (folder / "unpacked").iterdir()
    _build(unpacked, "build_wheel", folder)
    return folder


def _build(project: Path, hook: str, folder: Path) -> None:
    """Call setuptools as pip does, but use the installed copy, not the index."""
    pytest.importorskip("setuptools", reason="needs setuptools to build with")
    subprocess.run(
        [
            sys.executable,
            "-c",
            f"from setuptools import build_meta; build_meta.{hook}({str(folder)!r})",
        ],
        cwd=project,
        check=True,
        capture_output=True,
        timeout=120,
    )


@pytest.fixture
def wheel(built: Path) -> set[str]:
    [file] = built.glob("*.whl")
    with zipfile.ZipFile(file) as archive:
        return set(archive.namelist())


@pytest.fixture
def sdist(built: Path) -> set[str]:
    """Return the files in the sdist, relative to its top folder."""
    [file] = built.glob("*.tar.gz")
    with tarfile.open(file) as archive:
        return {name.partition("/")[2] for name in archive.getnames()}


def _sources() -> set[str]:
    return {
        file.relative_to(ROOT).as_posix() for file in (ROOT / "hraftd").rglob("*.py")
    }


def test_wheel_contains_only_the_package_and_the_twisted_plugin(
    wheel: set[str],
) -> None:
    """
    The package includes its types. The plugin goes into Twisted's own folder, without
    replacing any of Twisted's files.
    """
    files = {name for name in wheel if ".dist-info/" not in name}
    assert files == _sources() | {
        "hraftd/py.typed",
        "hraftd/course/marking/story.html",
        "hraftd/course/step7.txt",
        "hraftd/course/step8.txt",
        "twisted/plugins/hraftd_plugin.py",
        *(file.relative_to(ROOT).as_posix() for file in ROOT.glob("hraftd/**/page/*")),
    }


def test_wheel_declares_the_command_and_the_pytest_plugin(built: Path) -> None:
    [file] = built.glob("*.whl")
    with zipfile.ZipFile(file) as archive:
        [name] = [name for name in archive.namelist() if "entry_points" in name]
        entry_points = archive.read(name).decode()
    assert "hraftd = hraftd.__main__:main" in entry_points
    assert "hraftd-etcd = hraftd.cli.etcd.command:main" in entry_points
    assert "[pytest11]\nhraftd = hraftd.testing.plugin" in entry_points


def test_wheel_has_the_right_version_and_dependencies(built: Path) -> None:
    """It has ``hraftd.__version__``, and requires each import."""
    [file] = built.glob("*.whl")
    [distribution] = metadata.distributions(path=[str(file)])
    assert distribution.version == hraftd.__version__
    required = {
        re.split("[.<>=]", line)[0].replace("-", "_")
        for line in distribution.requires
        if "extra ==" not in line
    }
    imported = {name for row in section("libraries").values() for name in row}
    # Only pytest itself loads the plugin.
    imported.discard("pytest")
    # Without this, the simulator's clients use JSON instead of gRPC.
    imported.discard("h2")
    # The standard library's zoneinfo imports this if the system has no tz database.
    imported.add("tzdata")
    distributions = {"yaml": "pyyaml", "google": "protobuf"}
    assert required == {distributions.get(name, name) for name in imported}


def test_sdist_has_everything_needed_to_build_test_and_run(sdist: set[str]) -> None:
    needed = {
        *("setup.py", "pyproject.toml", "MANIFEST.in"),
        *("README.rst", "CHANGELOG.rst", "LICENSE"),
        *("hraftd/py.typed", "twisted/plugins/hraftd_plugin.py"),
        *("conf/hraftd@.service", "conf/node0.env"),
    }
    needed |= _sources()
    for folder, pattern in (("tests", "*.py"), ("docs", "*.rst"), ("conf", "*")):
        needed |= {
            file.relative_to(ROOT).as_posix()
            for file in (ROOT / folder).rglob(pattern)
            if file.is_file() and "__pycache__" not in file.parts
        }
    assert needed <= sdist, needed - sdist
    for name in sdist:
        assert "__init__" not in name or not name.startswith("twisted")
        assert not name.endswith(("dropin.cache", ".sqlite3", ".pyc")), name


@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="needs a Git checkout")
def test_sdist_has_every_tracked_file(sdist: set[str]) -> None:
    """The tests read many files besides the code, even ``.ci/run``."""
    listed = subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, text=True)
    tracked = set(filter(None, listed.split("\0")))
    assert tracked <= sdist, tracked - sdist


def test_twisted_plugin_folder_is_not_a_package() -> None:
    """An ``__init__.py`` there would hide Twisted itself."""
    assert not list((ROOT / "twisted").rglob("__init__.py"))
    assert [file.name for file in (ROOT / "twisted").rglob("*.py")] == [
        "hraftd_plugin.py"
    ]


# Files that operators copy.


def _unit() -> str:
    return (ROOT / "conf" / "hraftd@.service").read_text()


@pytest.mark.skipif(
    shutil.which("systemd-analyze") is None,
    reason="needs systemd-analyze; in Debian: apt install systemd",
)
def test_systemd_accepts_every_line_of_the_unit_file(tmp_path: Path) -> None:
    """
    The test verifies a copy that names an existing program and user.

    systemd looks up both, and hraftd need not be installed in /opt here.
    """
    unit = _unit()
    environment = tmp_path / "node0.env"
    environment.write_text((ROOT / "conf" / "node0.env").read_text())
    copied, programs = re.subn(
        r"^ExecStart=\S+", "ExecStart=/bin/true", unit, flags=re.M
    )
    copied, files = re.subn(
        r"^EnvironmentFile=.*", f"EnvironmentFile={environment}", copied, flags=re.M
    )
    copied, users = re.subn(r"^(User|Group)=.*", r"\1=root", copied, flags=re.M)
    assert (programs, files, users) == (1, 1, 2)
    (tmp_path / "hraftd@node0.service").write_text(copied)
    verified = subprocess.run(
        [
            "systemd-analyze",
            "verify",
            "--man=no",
            str(tmp_path / "hraftd@node0.service"),
        ],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    # The output also mentions other units on this machine.
    ours = [line for line in verified.stderr.splitlines() if "hraftd" in line]
    assert ours == []


def test_systemd_unit_uses_only_options_that_hraftd_accepts() -> None:
    """So does its environment file."""
    from hraftd.cli.tap import Options

    environment = dict(
        line.partition("=")[::2]
        for line in (ROOT / "conf" / "node0.env").read_text().splitlines()
        if line and not line.startswith("#")
    )
    [command] = re.findall(r"^ExecStart=(.*)$", _unit(), flags=re.M)
    words = shlex.split(
        re.sub(r"\$\{?(\w+)\}?", lambda name: environment[name[1]], command).replace(
            "%i", "node0"
        )
    )
    options = Options()
    options.parseOptions(words[1:])
    assert options.settings is not None
    assert options.settings.me.id == "node0"
    assert options.settings.me.raft == environment["HRAFTD_RADDR"]
    assert options.settings.data_dir == Path("/var/lib/hraftd/node0")


# What the README promises.


def test_ci_runs_the_test_command_from_the_readme() -> None:
    command = 'venv/bin/pip install -e ".[test]" && venv/bin/python -m pytest'
    assert command in blocks(text_of("README.rst"))[1]
    run = (ROOT / ".ci" / "run").read_text()
    assert command in run.replace("pip install --quiet ", "pip install ")


def test_first_readme_command_installs_and_starts_a_cluster() -> None:
    first = blocks(text_of("README.rst"))[0]
    assert re.search(r"python3? -m venv venv", first)
    assert "pip install ." in first
    assert "hraftd dev" in first
