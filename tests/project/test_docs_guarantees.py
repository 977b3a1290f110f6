"""The tests and checks that the page of guarantees cites exist."""

from __future__ import annotations

import re

from tests.project.pages import literals, text_of

PAGE = text_of("docs/guarantees.rst")


def test_cited_tests_exist() -> None:
    cited = re.findall(r"``(test_\w+)``\s+in\s+``(\S+)``", PAGE)
    assert len(cited) == PAGE.count("``test_") > 0
    for name, path in cited:
        assert f"def {name}(" in text_of(path), name


def test_cited_checks_of_the_simulator_exist() -> None:
    source = text_of("hraftd/simulator/whole/checks/promises.py")
    defined = {f"Promise.{name}" for name in re.findall(r"^ +(\w+) = ", source, re.M)}
    cited = {name for name in literals(PAGE) if name.startswith("Promise.")}
    assert cited
    assert cited <= defined
