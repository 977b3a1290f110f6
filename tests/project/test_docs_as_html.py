"""
The HTML documentation builds without warnings or broken links, and covers the API.

These tests are skipped without Sphinx and its theme, which ``pip install ".[docs]"``
installs.
"""

import inspect
import re
import shutil
import subprocess
import sys
from functools import cache
from html.parser import HTMLParser
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from pkgutil import resolve_name
from urllib.parse import unquote, urlsplit

import pytest

ROOT = Path(__file__).parents[2]

# Not importorskip, as trial imports this module too.
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        not all(map(find_spec, ("sphinx", "furo"))),
        reason='to build the docs, pip install ".[docs]"',
    ),
]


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
        links = pages[html / "learning" / f"{name}.html"].links
        assert sum("code/hraftd/" in link and "#line-" in link for link in links) > 40


def test_front_page_includes_the_readme(html: Path) -> None:
    """The whole README is included, and its links lead to HTML pages."""
    page = (html / "index.html").read_text("utf-8")
    assert "Three nodes, and one that is killed" in page
    assert "docs/guide/first-cluster.rst" not in page


#: Every member of these modules' classes is public, unless its name begins with an
#: underscore or its docstring says ``:meta private:``.
HIGH_LEVEL = (
    *("hraftd.client", "hraftd.client.aio", "hraftd.client.blocking"),
    *("hraftd.replicated", "hraftd.replicated.testing"),
)
#: In these modules, the manual decides which members of a class are public.
LOW_LEVEL = ("hraftd.errors", "hraftd.server", "hraftd.storage")


@pytest.fixture(scope="module")
def entries(html: Path) -> dict[str, str]:
    """Return the text of each entry in the API reference that has a description."""
    page = (html / "reference" / "python-api.html").read_text("utf-8")
    found = {}
    for entry in page.split('<dt class="sig sig-object py" id="')[1:]:
        name, _, markup = entry.partition('">')
        if markup.partition("<dd>")[2].startswith("<p>"):
            found[name] = re.sub(r"<[^>]+>", "", markup)
    return found


def public_members(cls: type) -> set[str]:
    """Return a class's public members, including those from hraftd's base classes."""
    return {
        name
        for base in cls.__mro__
        if base.__module__.startswith("hraftd.")
        for name, member in vars(base).items()
        if not name.startswith("_") and ":meta private:" not in (member.__doc__ or "")
    }


def definition(name: str) -> object:
    """Return what a name stands for, so that aliases and shared methods are equal."""
    owner, _, last = name.rpartition(".")
    thing = getattr(resolve_name(owner), last, name)
    if isinstance(thing, property):
        return thing
    return (
        inspect.unwrap(getattr(thing, "__func__", thing)) if callable(thing) else name
    )


@pytest.mark.parametrize("module", [*HIGH_LEVEL, *LOW_LEVEL])
def test_api_reference_describes_every_public_name(
    module: str, entries: dict[str, str]
) -> None:
    described = {definition(name): text for name, text in entries.items()}
    missing = []
    for export in import_module(module).__all__:
        name = f"{module}.{export}"
        thing = definition(name)
        if thing not in described:
            missing.append(name)
        elif inspect.isclass(thing) and module in HIGH_LEVEL:
            # The fields of a result are in the signature of its class.
            signature = described[thing].strip().splitlines()[0]
            fields = re.findall(r"(\w+): ", signature)
            members = (f"{name}.{each}" for each in public_members(thing) - set(fields))
            missing += [each for each in members if definition(each) not in described]
    assert missing == []


@pytest.mark.parametrize(
    "name",
    ["hraftd.client.Client", "hraftd.replicated.Member", "hraftd.replicated.Remote"],
)
def test_api_reference_describes_the_parameters_of_constructors(
    name: str, entries: dict[str, str]
) -> None:
    described = re.findall(r"(\w+) \N{EN DASH} ", entries[name])
    assert set(inspect.signature(resolve_name(name)).parameters) <= set(described)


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
