"""The version number says whether a checkout is a release."""

import re
import subprocess

import pytest

import hraftd
from tests.integration.releases import PREVIOUS, RELEASED
from tests.project.pages import ROOT, text_of

pytestmark = pytest.mark.medium

#: What users install, as arguments for git.
PRODUCT = "hraftd", "twisted", "conf", "setup.py", ":!*.rst"


def changed_since(version):
    """Return the product's files that differ from those of a release."""
    git = ["git", "-C", str(ROOT), "diff", "--name-only", RELEASED[version]]
    try:
        listed = subprocess.run(
            [*git, "--", *PRODUCT], check=True, capture_output=True, text=True
        )
    except OSError, subprocess.CalledProcessError:
        pytest.skip(f"needs git and the commit {RELEASED[version]}")
    return set(listed.stdout.splitlines())


def test_version_changes_with_the_first_change_to_the_product():
    if hraftd.__version__ in RELEASED:
        assert not changed_since(hraftd.__version__), "set the next version, with .dev0"
    else:
        assert changed_since(PREVIOUS) - {"hraftd/__init__.py"}, "keep the version"


def test_production_guide_installs_the_newest_release():
    newest = PREVIOUS if hraftd.__version__.endswith(".dev0") else hraftd.__version__
    named = re.findall(r"/opt/hraftd-([\d.]+)", text_of("docs/guide/production.rst"))
    assert set(named) == {newest}
