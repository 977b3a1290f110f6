"""
Code that the docs name or quote exists, and each quotation occurs exactly once.

Sphinx turns these references into links to source lines; see
:mod:`tests.project.test_docs_as_html`. The tests here need only the text.
"""

import re

import pytest

from docs.extensions.places import NAME, NotThere, linked, place_of, quoted
from tests.project.pages import PAGES, ROOT, text_of

QUOTATION = re.compile(rf"``([^`]+)``\s+in\s+``({NAME.pattern})``")
NAMED = re.compile(rf"``({NAME.pattern})``")


@pytest.mark.medium
@pytest.mark.parametrize("page", PAGES)
def test_code_names_and_snippets_in_the_docs_exist_in_the_source(page: str) -> None:
    """Each name resolves to source lines, and each quotation occurs once."""
    text = text_of(page)
    for words, name in QUOTATION.findall(text):
        quoted(words, name)
    for name in NAMED.findall(text):
        assert (ROOT / place_of(name).file).exists()


@pytest.mark.medium
@pytest.mark.parametrize("page", ["README.rst", "docs/learning/tour.rst"])
def test_short_names_are_defined_in_the_files_that_they_link_to(page: str) -> None:
    targets = re.findall(r"^\.\. _(\S+): [./]*(hraftd/\S+)$", text_of(page), re.M)
    assert targets
    for name, file in targets:
        assert (place := linked(name, file))
        assert place.file == file


def test_code_references_resolve_to_the_correct_line_numbers() -> None:
    """A reference spans the first to the last line of the definition or quotation."""
    name = "hraftd.raft.log.Log.truncate"
    method = place_of(name)
    lines = (ROOT / method.file).read_text("utf-8").splitlines()
    assert method.file == "hraftd/raft/log.py"
    assert lines[method.first - 1] == "    def truncate(self, index: int) -> None:"
    one = quoted("self.last_index = index - 1", name)
    assert lines[one.first - 1 : one.last] == ["        self.last_index = index - 1"]
    two = quoted(
        "while self.configuration_index >= index: self._configurations.pop()", name
    )
    assert (two.last - two.first, two.file) == (1, method.file)
    assert "while" in lines[two.first - 1]


def test_packages_modules_constants_and_fields_resolve_to_their_source() -> None:
    """Modules, packages, constants, fields and imported names all resolve."""
    assert place_of("hraftd.raft").file == "hraftd/raft/__init__.py"
    assert place_of("hraftd.raft.log").first == 1
    assert place_of("hraftd.raft.outbox.MAX_COMMITTED").first > 1
    assert place_of("hraftd.raft.messages.HardState.voted_for").first > 1
    imported = place_of("hraftd.storage.MemoryStorage")
    assert imported.file == "hraftd/storage/memory_storage.py"


@pytest.mark.parametrize(
    ("words", "name", "why"),
    [
        ("self.no_such_thing", "hraftd.raft.log.Log.truncate", "not in"),
        ("index", "hraftd.raft.log.Log.truncate", "times in"),
        ("index", "hraftd.raft.log.Log.no_such_method", "nothing in"),
        ("index", "hraftd.raft.no_such_module", "nothing in"),
        ("index", "nobody.at.all", "no module"),
    ],
)
def test_missing_or_ambiguous_code_reference_raises_an_error(
    words: str, name: str, why: str
) -> None:
    """The tests above can fail: on missing or ambiguous quotations, and wrong names."""
    with pytest.raises(NotThere, match=why):
        quoted(words, name)
