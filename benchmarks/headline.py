"""The README's paragraph of headline figures, which is generated from a full run."""

from __future__ import annotations

import re
from textwrap import fill
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

    from benchmarks.results import Results

__all__ = ["headline", "update_readme"]

#: The opening words that identify the paragraph.
_OPENING = "On one machine with"

_WIDTH = 100


def headline(results: Results) -> str:
    """
    Return the paragraph, with its figures rounded to two digits.

    :raises LookupError: if one of them was not measured.
    """

    def rate(name: str, contender: str = "hraftd") -> str:
        summary = results.summary(name, contender, "rate")
        if summary is None:
            raise LookupError(f"{name} was not measured")
        return f"{float(f'{summary.median:.2g}'):,.0f}"

    text = (
        f"{_OPENING} {results.record['machine']['cores']} cores and 64 clients, a "
        f"three-node cluster handles {rate('post')} plain writes a second, or "
        f"{rate('put-if-absent')} conditional writes with an idempotency key. It "
        f"serves {rate('get')} local reads or {rate('get-linearizable')} linearizable "
        "reads a second. A single thread using the Python client makes "
        f"{rate('client-get', 'blocking')} reads or "
        f"{rate('client-set', 'blocking')} writes a second."
    )
    return fill(text, _WIDTH)


def update_readme(results: Results, readme: Path) -> None:
    """
    Replace the paragraph in the README.

    :raises LookupError: if a figure or the paragraph is missing.
    """
    text, count = re.subn(
        rf"^{_OPENING}.*(\n.+)*",
        headline(results),
        readme.read_text("utf-8"),
        flags=re.MULTILINE,
    )
    if count != 1:
        raise LookupError(f"expected one paragraph that starts with {_OPENING!r}")
    readme.write_text(text, "utf-8")
