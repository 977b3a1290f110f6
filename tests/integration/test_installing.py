"""An editable installation, in which Twisted has to find the plugin."""

import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

pytestmark = pytest.mark.release

ROOT = Path(__file__).parents[2]


def python(directory: Path, program: str) -> str:
    """Run some Python in a directory, and return what it prints."""
    return subprocess.run(
        [sys.executable, "-c", program],
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=120,
        check=True,
    ).stdout


@pytest.mark.skipif(not (ROOT / "setup.py").exists(), reason="needs the checkout")
def test_twisted_finds_the_plugin_after_an_editable_install(tmp_path: Path) -> None:
    pytest.importorskip("setuptools", reason="needs setuptools to build with")
    checkout, site = tmp_path / "checkout", tmp_path / "site"
    checkout.mkdir()
    for name in ("setup.py", "pyproject.toml", "README.rst"):
        shutil.copy(ROOT / name, checkout)
    for name in ("hraftd", "twisted"):
        shutil.copytree(ROOT / name, checkout / name)
    site.mkdir()
    python(
        checkout,
        f"from setuptools import build_meta; build_meta.build_editable({str(site)!r})",
    )
    [wheel] = site.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(site)
    paths = python(
        site,
        f"import site; site.addsitedir({str(site)!r})\n"
        "import twisted.plugins\n"
        "print(*twisted.plugins.__path__, sep='\\n')",
    )
    assert str(checkout / "twisted" / "plugins") in paths.splitlines()
