"""The figures in docs/learning/simulator.rst match the commands below them."""

import pytest

from tests.simulator.figures import DOCS, FIGURES, PAGE, Figure


@pytest.mark.medium
@pytest.mark.parametrize("figure", FIGURES, ids=lambda figure: figure.name)
def test_figure_matches_the_output_of_its_command(figure: Figure) -> None:
    """It must also tell the story that the page describes."""
    # Compared outside the assertion, because the diff would be unreadable.
    is_same = figure.drawn(figure.command) == figure.path.read_text("utf-8")
    assert is_same, "python -m tests.simulator.figures draws it again; look at it"


def test_every_svg_image_is_a_known_figure_used_in_the_docs() -> None:
    paths = {path.name: path for path in (DOCS / "images").glob("*.svg")}
    # The one picture that no command draws.
    tour = (DOCS / "learning/tour.rst").read_text("utf-8")
    assert f".. image:: ../images/{paths.pop('architecture.svg').name}" in tour
    assert set(paths) == {figure.path.name for figure in FIGURES}
    for name in paths:
        assert f".. image:: ../images/{name}" in PAGE.read_text("utf-8")
