"""The tests' README cites checks for every guarantee, and those checks exist."""

import re

from tests.project.pages import literals, sections, text_of

CITATIONS = sections(text_of("tests/README.rst"))["What checks each guarantee"]


def test_every_guarantee_has_a_list_of_checks() -> None:
    listed = re.findall(r"^`(.+) <.+>`__\n    - ``", CITATIONS, re.M)
    assert listed == list(sections(text_of("docs/guarantees.rst")))


def test_cited_tests_exist() -> None:
    cited = re.findall(r"``(test_\w+)``\s+in\s+``(\S+)``", CITATIONS)
    assert len(cited) == CITATIONS.count("``test_") > 0
    for name, path in cited:
        assert f"def {name}(" in text_of(path), name


def test_cited_checks_of_the_simulator_exist() -> None:
    source = text_of("hraftd/simulator/whole/checks/promises.py")
    defined = {f"Promise.{name}" for name in re.findall(r"^ +(\w+) = ", source, re.M)}
    cited = {name for name in literals(CITATIONS) if name.startswith("Promise.")}
    assert cited
    assert cited <= defined
