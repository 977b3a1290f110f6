"""
Checks the documentation against the code.

File names, options, routes, log lines and messages are looked up here; the commands are
run in :mod:`tests.integration.test_pages`.
"""

import ast
import re
from functools import cache
from posixpath import dirname, normpath
from typing import TYPE_CHECKING

import pytest

import hraftd
from hraftd.cli.programs.variables import _PROTECTED
from hraftd.cli.tap import Options
from hraftd.node.web.parsing.target import PARAMETERS
from hraftd.node.web.root import APIS
from hraftd.node.web.routes.page import PageAPI
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from tests.integration.releases import RELEASED
from tests.project.pages import PAGES, ROOT, literals, sections, text_of, without_blocks

if TYPE_CHECKING:
    from collections.abc import Iterator

#: A reader finds the right place on a page of this length without help.
SHORT_PAGE_WORDS = 1500


@pytest.mark.medium
@pytest.mark.parametrize("page", PAGES)
def test_files_referenced_in_the_docs_exist(page: str) -> None:
    """Every file that is mentioned exists."""
    text = text_of(page)
    for name in literals(text):
        if re.fullmatch(r"(hraftd|tests|conf|docs|spec|benchmarks)/[\w./-]*", name):
            assert (ROOT / name).exists() or name.startswith("docs/build/"), name


def links_of(page: str) -> Iterator[tuple[str, str, str]]:
    """Yield the text of each link to a page, that page, and any section."""
    pattern = r"`([^`<]+?)\s+<([\w./-]+\.rst)(?:#([\w-]+))?>`__"
    for text, path, section in re.findall(pattern, text_of(page)):
        yield (
            " ".join(text.split()),
            normpath(f"{dirname(page) or '.'}/{path}"),
            section,
        )


def anchors_of(page: str) -> set[str]:
    titles = re.findall(r"^(.+)\n(?:-{3,}|~{3,})$", text_of(page), re.M)
    return {"-".join(re.findall(r"[a-z0-9]+", title.lower())) for title in titles}


@pytest.mark.medium
@pytest.mark.parametrize("page", [*PAGES, "CHANGELOG.rst"])
def test_links_lead_to_a_section_unless_they_mean_the_whole_page(page: str) -> None:
    for text, target, section in links_of(page):
        content = text_of(target)
        if section:
            assert section in anchors_of(target), f"{target}#{section}"
        else:
            names_page = text.lower() in (
                content.partition("\n")[0].lower(),
                "changelog",
            )
            assert names_page or len(content.split()) <= SHORT_PAGE_WORDS, text


def test_front_page_links_to_every_page_of_the_manual() -> None:
    linked = {target for _, target, _ in links_of("docs/index.rst")}
    including = {"docs/several-machines.rst", "docs/changes.rst", "docs/index.rst"}
    included = {"docs/benchmarks/figures.rst"}
    manual = {page for page in PAGES if page.startswith("docs/")}
    assert manual - linked == including | included


def test_contributing_guide_lists_the_commit_of_each_tested_release() -> None:
    listed = re.findall(r"^([\d.]+) +(\w+)$", text_of("docs/contributing.rst"), re.M)
    assert dict(listed) == RELEASED


#: Besides the changelog. The benchmarks' figures record which release was measured.
_MAY_NAME_RELEASES = (
    "docs/guide/upgrading.rst",
    "docs/reference/compatibility.rst",
    "docs/contributing.rst",
    "docs/benchmarks/figures.rst",
)


@pytest.mark.medium
@pytest.mark.parametrize("page", [p for p in PAGES if p not in _MAY_NAME_RELEASES])
def test_page_names_no_old_release(page: str) -> None:
    """A command or its output may show any version."""
    releases = "|".join(map(re.escape, RELEASED))
    old = re.compile(rf"(?<![\d.])({releases})(?!\.?\d)")
    # A table gives the version of this other program.
    lines = re.sub(r"aetcd +\S+", "", without_blocks(text_of(page))).splitlines()
    assert [line for line in lines if old.search(line)] == []


def test_changelog_dates_every_release() -> None:
    dated = re.findall(r"^(\S+) \(\d{4}-\d\d-\d\d\)$", text_of("CHANGELOG.rst"), re.M)
    current = set() if "dev" in hraftd.__version__ else {hraftd.__version__}
    assert set(dated) == {*RELEASED, *current}


# The program's messages.


def table_after(text: str, comment: str) -> list[list[str]]:
    """Return the rows of the ``list-table`` that follows the given comment."""
    _, text = text.split(f"\n.. {comment}\n")
    # The table ends at the first unindented line.
    table = re.split(r"\n(?=\S)", text.split(".. list-table::")[1])[0]
    _, _, *rows = re.split(r"\n   \* - ", table)
    return [re.split(r"\n     - ", row) for row in rows]


@cache
def said() -> str:
    """
    Return all strings in hraftd's source, separated by newlines.

    The fields of f-strings and log formats become ``{}``.
    """
    strings: list[str] = []
    inside: set[ast.AST] = set()
    for path in (ROOT / "hraftd").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text("utf-8"))):
            match node:
                case ast.JoinedStr(values=values):
                    inside.update(values)
                    strings.append("".join(map(_part, values)))
                case ast.Constant(value=str(text)) if node not in inside:
                    strings.append(re.sub(r"\{\w+\}", "{}", text))
    return "\n".join(strings)


def _part(value: ast.expr) -> str:
    match value:
        case ast.Constant(value=str(text)):
            return text
        case _:
            return "{}"


@pytest.mark.medium
@pytest.mark.parametrize(
    "page", ["docs/reference/node.rst", "docs/reference/errors.rst"]
)
def test_documented_log_and_error_messages_exist_in_the_source(page: str) -> None:
    """
    Every documented log line and error message exists in the source.

    A message may be assembled from several strings, joined at its braces.
    """
    rows = table_after(text_of(page), "sentences")
    explained = [sentence for line, _ in rows for sentence in literals(line)]
    assert len(explained) >= 8
    for sentence in explained:
        if sentence not in said():
            for piece in sentence.split("{}"):
                assert piece.strip() in said(), f"nothing says {sentence!r}"


@pytest.mark.medium
def test_messages_quoted_for_troubleshooting_exist_in_the_source() -> None:
    terms = re.findall(r"^``.+``$", text_of("docs/guide/troubleshooting.rst"), re.M)
    assert len(terms) >= 15
    for message in literals(" ".join(terms)):
        if not message.startswith("curl: "):
            for piece in message.split("..."):
                assert piece.strip() in said(), f"nothing says {message!r}"


def test_documented_error_codes_and_their_statuses_match_the_source() -> None:
    rows = table_after(text_of("docs/reference/errors.rst"), "codes")
    assert [(name, statuses) for name, statuses, _ in rows] == [
        (f"``{code.value}``", ", ".join(map(str, code.statuses))) for code in ErrorCode
    ]


def test_reference_lists_every_node_option_with_its_default() -> None:
    options, policy = Options(), SnapshotPolicy()
    declared = {name.removesuffix("="): "" for name in options.longOpt}
    declared |= {name: default or "" for name, _, default, _ in options.optParameters}
    declared["snapshot-threshold"] = str(policy.threshold_entries)
    declared["snapshot-trailing"] = str(policy.trailing_entries)
    text = sections(text_of("docs/reference/node.rst"))["Options"]
    terms = " ".join(re.findall(r"^``--.+", text, re.M))
    listed = re.findall(r"``--([a-z-]+)``(?: \((.+?)\))?", terms)
    assert sorted(listed) == sorted(declared.items())


def test_manual_lists_every_protected_variable() -> None:
    text = text_of("docs/reference/programs.rst").split("\nProtected variables")[1]
    listed = literals(text.partition("\n\n")[0])
    names = [name.removesuffix("_*") for name in listed]
    assert names == re.findall(r"[A-Z]\w+", _PROTECTED.pattern)


def test_help_shows_the_real_snapshot_defaults() -> None:
    texts = {name: text for name, _, _, text in Options.optParameters}
    policy = SnapshotPolicy()
    assert f"[{policy.threshold_entries}]" in texts["snapshot-threshold"]
    assert f"[{policy.trailing_entries}]" in texts["snapshot-trailing"]


def test_documented_routes_match_the_http_api() -> None:
    """Every API route has its own section, and any table of routes is complete."""
    references = (f"reference/{it}" for it in ("http-api", "cluster-api", "history"))
    pages = *references, "classes/remote-calls"
    apps = [api.app for api in APIS if api is not PageAPI]
    rules = [rule for app in apps for rule in app.url_map.iter_rules()]
    routes = {
        f"{method} {_as_written(rule.rule)}"
        for rule in rules
        for method in (rule.methods or set()) - {"HEAD"}
    }
    documented = set()
    for page in pages:
        text = text_of(f"docs/{page}.rst")
        headings = set(re.findall(r"^([A-Z]+ /\S+)\n-+$", text, re.M))
        if listed := set(re.findall(r"^``([A-Z]+ /\S*)``  ", text, re.M)):
            assert listed == headings, page
        documented |= headings
    assert documented == routes


def _as_written(rule: str) -> str:
    return re.sub(r"<.+>", lambda _: PARAMETERS[rule.split("/")[1]].upper(), rule)
