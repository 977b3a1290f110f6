"""
Builds the sidebar from the list of pages on the front page.

That list is made of ordinary links, so that it also works on a code host. Sphinx needs
a ``toctree`` instead, so this extension appends a hidden one for each group of links.
"""

from __future__ import annotations

import re
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from sphinx.application import Sphinx

#: An item of a definition list: the group's title, and the indented links below it.
_GROUP = re.compile(r"^(\w.*)\n((?:    `.*\n)+)", re.MULTILINE)
_TARGET = re.compile(r"<(\S+\.rst)>`__")


def setup(app: Sphinx) -> dict[str, Any]:
    """Register this extension with Sphinx."""
    app.connect("source-read", _append_toctrees)
    return {"parallel_read_safe": True, "parallel_write_safe": True}


def _append_toctrees(app: Sphinx, docname: str, source: list[str]) -> None:
    if docname != app.config.root_doc:
        return
    for title, links in _GROUP.findall(source[0]):
        source[0] += f"\n.. toctree::\n   :hidden:\n   :caption: {title}\n\n"
        for path in _TARGET.findall(links):
            source[0] += f"   {_document(app, path)}\n"


def _document(app: Sphinx, path: str) -> str:
    """Return Sphinx's name of the document that is or includes a linked file."""
    included: dict[str, str] = app.config.code_links_included
    if path.startswith("../"):
        return included[path.removeprefix("../")]
    return str(PurePosixPath(path).with_suffix(""))
