"""
The HTML documentation builds without warnings, and has no broken links.

These tests are skipped without Sphinx and its theme, which ``pip install ".[docs]"``
installs.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from functools import cache
from html.parser import HTMLParser
from importlib.util import find_spec
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest

ROOT = Path(__file__).parents[2]

# Not importorskip, as trial imports this module too.
pytestmark = pytest.mark.skipif(
    not all(map(find_spec, ("sphinx", "furo"))),
    reason='to build the docs, pip install ".[docs]"',
)


def build(
    docs: Path, html: Path, builder: str = "html"
) -> subprocess.CompletedProcess[str]:
    """Build the documents in a folder, with Sphinx's strictest settings."""
    strictly = ("-q", "-W", "--keep-going", "-n", "-E", "-d", str(html) + "-parsed")
    return subprocess.run(
        [
            sys.executable,
            "-m",
            "sphinx",
            "-b",
            builder,
            *strictly,
            str(docs),
            str(html),
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=600,
        check=False,
    )


@pytest.fixture(scope="module")
def html(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("docs") / "html"
    built = build(ROOT / "docs", folder)
    assert (built.returncode, built.stderr) == (0, "")
    return folder


class Page(HTMLParser):
    """The links and anchors of a page."""

    def __init__(self) -> None:
        super().__init__()
        self.links: list[str] = []
        self.targets = {"", "top"}

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        """Record links and anchors."""
        for name, value in attrs:
            if tag == "a" and name == "href" and value:
                self.links.append(value)
            elif name == "id" and value:
                self.targets.add(value)


#: Syntax highlighting, which is most of the markup and has neither links nor anchors.
_HIGHLIGHTING = re.compile(r'<span class="[\w-]+">|</span>')


@pytest.fixture(scope="module")
def pages(html: Path) -> dict[Path, Page]:
    found = {}
    for path in html.rglob("*.html"):
        found[path] = page = Page()
        page.feed(_HIGHLIGHTING.sub("", path.read_text("utf-8")))
    return found


def test_html_docs_have_no_broken_internal_links(pages: dict[Path, Page]) -> None:
    """Every internal link points to an existing page and anchor."""
    dead, count = [], 0
    # All pages of a folder have the same links in their table of contents.
    resolve = cache(Path.resolve)
    for path, page in pages.items():
        for link in page.links:
            parts = urlsplit(link)
            if parts.scheme or parts.netloc:
                continue
            count += 1
            target = resolve(path.parent / unquote(parts.path)) if parts.path else path
            if (
                target not in pages
                or unquote(parts.fragment) not in pages[target].targets
            ):
                dead.append((path.name, link))
    assert dead == []
    assert count > 2000


def test_code_tour_and_paper_to_code_pages_link_to_source_lines(
    pages: dict[Path, Page], html: Path
) -> None:
    """Names and quotations in the code tour and the paper-to-code map are links."""
    for name in ("tour", "paper-to-code"):
        links = pages[html / f"{name}.html"].links
        assert sum("code/hraftd/" in link and "#line-" in link for link in links) > 40


def test_front_page_includes_the_readme(html: Path) -> None:
    """The whole README is included, and its links lead to HTML pages."""
    page = (html / "index.html").read_text("utf-8")
    assert "Three nodes, and one that is killed" in page
    assert "docs/quick-start.rst" not in page


def test_outdated_code_reference_fails_the_docs_build(tmp_path: Path) -> None:
    """
    A quotation that is no longer in the code causes a warning, as does a broken
    link.
    """
    (tmp_path / "index.rst").write_text(
        "Page\n====\n\n"
        "``no_such_words`` in ``hraftd.raft.log.Log.truncate``\n\n"
        "``hraftd.no_such_module``\n\n"
        "`link <no-such-document.rst>`__\n"
    )
    shutil.copy(ROOT / "docs" / "conf.py", tmp_path)
    conf = tmp_path / "conf.py"
    text = conf.read_text("utf-8").replace(
        "Path(__file__).parent.parent", f"Path({str(ROOT)!r})"
    )
    conf.write_text(text.replace('["static"]', "[]"))
    # This builder resolves references, but writes no page for each module.
    built = build(tmp_path, tmp_path / "build" / "html", "dummy")
    assert built.returncode != 0
    for said in ("no_such_words", "hraftd.no_such_module", "no-such-document.rst"):
        assert said in built.stderr, built.stderr
