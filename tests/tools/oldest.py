"""
Prints pip constraints that pin each run-time dependency to its oldest allowed version.

``python tests/tools/oldest.py`` reads the versions from ``setup.py``, and needs no
packages.
"""

from __future__ import annotations

import ast
import re
from pathlib import Path


def constraints(setup_source: str) -> list[str]:
    """
    Return a pin for each of the ``install_requires`` in the source of a ``setup.py``.

    :raises ValueError: if a requirement is not of the form ``name>=version``, with an
        optional upper bound, or an upper bound for some platforms.
    """
    [requirements] = (
        ast.literal_eval(node.value)
        for node in ast.walk(ast.parse(setup_source))
        if isinstance(node, ast.keyword) and node.arg == "install_requires"
    )
    requirements = [
        each for each in requirements if not re.match(r"[\w.-]+<[\d.]+;", each)
    ]
    for requirement in requirements:
        if not re.fullmatch(r"[\w.-]+>=[\d.]+(,<[\d.]+)?", requirement):
            raise ValueError(f"{requirement!r} is not of the form name>=version")
    return [each.partition(",")[0].replace(">=", "==") for each in requirements]


if __name__ == "__main__":
    setup = Path(__file__).parents[2] / "setup.py"
    print(*constraints(setup.read_text("utf-8")), sep="\n")
