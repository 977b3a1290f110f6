"""
Adds links from the documents to source lines and to other documents.

The documents must also read well as plain text and on a code host, so they contain no
Sphinx-only markup. This extension turns ordinary markup into links:

- An inline literal such as ``hraftd.raft.log.Log.truncate`` links to its definition. A
  quotation links to the quoted lines, as in ``self._configurations.pop()`` in
  ``hraftd.raft.log.Log.truncate`` (see :mod:`docs.extensions.places`).
- ``docs/learning/tour.rst`` and ``hraftd/server/raft_server.py`` become links to that
  document and that file, and so do relative links to ``.rst`` files and their sections.
- A link to a source file leads to a definition in it, if the link's text is a name such
  as ``Log.truncate``.
- Names in docstrings that are not in the API reference link to the source.

The extension also generates a source page for each module, with an anchor for each
line. A reference that cannot be resolved produces a warning, which fails the build.
"""

from __future__ import annotations

import re
from functools import cache
from pathlib import PurePosixPath
from posixpath import dirname, normpath
from typing import TYPE_CHECKING, Any

from docutils import nodes
from pygments import highlight
from pygments.formatters import HtmlFormatter
from pygments.lexers import PythonLexer
from sphinx import addnodes
from sphinx.util import logging

from docs.extensions.places import (
    NAME,
    ROOT,
    NotThere,
    Place,
    imports_of,
    linked,
    module_file,
    module_of,
    place_of,
    quoted,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from sphinx.application import Sphinx
    from sphinx.environment import BuildEnvironment

_log = logging.getLogger(__name__)


def setup(app: Sphinx) -> dict[str, Any]:
    """Register this extension with Sphinx."""
    # Maps each file outside docs/ to the document that includes it.
    app.add_config_value("code_links_included", {}, "env", types=[dict])
    app.connect("doctree-resolved", _link)
    app.connect("missing-reference", _find_in_code)
    app.connect("html-collect-pages", _source_pages)
    # This must run before the theme asks for the table of contents.
    app.connect("html-page-context", _share_contents, priority=400)
    return {"parallel_read_safe": True, "parallel_write_safe": True}


# Links in documents.


def _link(app: Sphinx, doctree: nodes.document, docname: str) -> None:
    """Put links into a document that is about to be written."""
    for reference in list(doctree.findall(nodes.reference)):
        _lead_to_document(app, docname, reference)
    for signature in list(doctree.findall(addnodes.desc_signature)):
        if signature.get("module"):
            name = f"{signature['module']}.{signature['fullname']}"
            signature += _to_place(
                app, docname, _definition(name), nodes.Text("[code]")
            )
    for literal in list(doctree.findall(nodes.literal)):
        if isinstance(literal.parent, nodes.reference):
            continue
        try:
            reference = _reference(app, docname, literal)
        except NotThere as error:
            _log.warning("%s", error, location=literal)
        else:
            if reference is not None:
                literal.replace_self(reference)


def _definition(name: str) -> Place:
    """Locate a class member, or the class itself if the member is inherited."""
    try:
        return place_of(name)
    except NotThere:
        return place_of(name.rpartition(".")[0])


def _reference(app: Sphinx, docname: str, literal: nodes.literal) -> nodes.Node | None:
    """Return a link for an inline literal, if it names code or a document."""
    text = " ".join(literal.astext().split())
    if NAME.fullmatch(text):
        return _to_place(app, docname, place_of(text), literal.deepcopy())
    name = _quoted_from(literal)
    if name is not None:
        return _to_place(app, docname, quoted(text, name), literal.deepcopy())
    if re.fullmatch(r"hraftd/[\w/]+\.py", text):
        return _to_file(app, docname, text, literal.deepcopy())
    if re.fullmatch(r"(docs/[\w/-]+|conf/README)\.rst", text):
        return _to_document(app, docname, text, literal.deepcopy())
    return None


def _quoted_from(literal: nodes.literal) -> str | None:
    """Return the name that follows a quotation and the word "in", if any."""
    siblings = literal.parent.children
    position = siblings.index(literal)
    match siblings[position + 1 : position + 3]:
        case [nodes.Text() as between, nodes.Element() as following] if (
            between.strip() == "in"
        ):
            name = following.astext()
            return name if NAME.fullmatch(name) else None
    return None


def _lead_to_document(app: Sphinx, docname: str, reference: nodes.reference) -> None:
    path, sign, section = reference.get("refuri", "").partition("#")
    if not reference.get("internal") and re.fullmatch(r"[\w./-]+\.rst", path):
        # The path is relative to the page or, in an included file, to the root.
        for file in (normpath(f"docs/{dirname(docname)}/{path}"), normpath(path)):
            target = _document(app, file)
            if target is not None:
                page = app.builder.get_relative_uri(docname, target)
                reference["refuri"] = page + sign + section
                reference["internal"] = True
                reference["classes"] = ["internal"]
                return
        _log.warning("unknown document %s", path, location=reference)
    elif found := re.fullmatch(r"(?:\.\./)*(hraftd/[\w/]+\.py)", path):
        try:
            reference.replace_self(_to_source(app, docname, reference, found[1]))
        except NotThere as error:
            _log.warning("%s", error, location=reference)


def _to_source(app: Sphinx, docname: str, link: nodes.Node, file: str) -> nodes.Node:
    text = link.astext()
    if place := linked(text, file):
        return _to_place(app, docname, place, nodes.literal(text, text))
    return _to_file(app, docname, file, nodes.Text(text))


def _document(app: Sphinx, file: str) -> str | None:
    """Return Sphinx's name of the document that is or includes that file."""
    path = PurePosixPath(file)
    if path.is_relative_to("docs"):
        name = str(path.relative_to("docs").with_suffix(""))
        if name in app.env.found_docs:
            return name
    included: dict[str, str] = app.config.code_links_included
    return included.get(file)


def _to_document(app: Sphinx, docname: str, file: str, shown: nodes.Node) -> nodes.Node:
    target = _document(app, file)
    if target is None:
        raise NotThere(f"there is no document {file}")
    return _reference_to(app.builder.get_relative_uri(docname, target), shown)


def _to_place(app: Sphinx, docname: str, place: Place, shown: nodes.Node) -> nodes.Node:
    whole = place.first == 1
    fragment = "" if whole else f"#line-{place.first}"
    return _to_file(app, docname, place.file, shown, fragment)


def _to_file(
    app: Sphinx, docname: str, file: str, shown: nodes.Node, fragment: str = ""
) -> nodes.Node:
    if not (ROOT / file).is_file():
        raise NotThere(f"there is no file {file}")
    if app.builder.format != "html":
        return shown
    page = app.builder.get_relative_uri(docname, _page(file))
    reference = _reference_to(page + fragment, shown)
    reference["classes"].append("to-code")
    return reference


def _reference_to(uri: str, shown: nodes.Node) -> nodes.reference:
    reference = nodes.reference("", "", refuri=uri, internal=True)
    reference += shown
    return reference


# Names in docstrings and signatures.


def _find_in_code(
    app: Sphinx, env: BuildEnvironment, node: addnodes.pending_xref, shown: nodes.Node
) -> nodes.Node | None:
    """
    Link to the source when a name is not in the API reference.

    Names from outside this project are left as plain text.
    """
    if node.get("refdomain") != "py":
        return None
    module, in_class = _where(node)
    target = node["reftarget"]
    for name in _candidates(target, module, in_class):
        if name.split(".")[0] != "hraftd":
            return shown
        try:
            return _to_place(app, node["refdoc"], place_of(name), shown)
        except NotThere:
            continue
    return None


def _where(node: addnodes.pending_xref) -> tuple[str, str]:
    """
    Return the module and class in which a name is used; either may be empty.

    The module is the one that defines the class, not one that re-exports it.
    """
    around: nodes.Node | None = node
    while around is not None and not isinstance(around, addnodes.desc_signature):
        around = around.parent
    if around is None:
        module, in_class = node.get("py:module"), node.get("py:class")
    else:
        # In a class signature, Sphinx still reports the previous object's module.
        module, in_class = around.get("module"), around.get("fullname")
    if not module or not in_class:
        return module or "", in_class or ""
    file = _definition(f"{module}.{in_class}").file
    return module_of(file), in_class


def _candidates(target: str, module: str, in_class: str) -> Iterator[str]:
    """Yield the full names that ``target`` could refer to in this scope."""
    first, _, rest = target.partition(".")
    imported = imports_of(module) if module_file(module) else {}
    if first in imported:
        yield f"{imported[first]}.{rest}" if rest else imported[first]
    if in_class:
        yield f"{module}.{in_class}.{target}"
    yield f"{module}.{target}"
    if "." in target:
        yield target


# Source pages.


def _page(file: str) -> str:
    return f"code/{file.removesuffix('.py')}"


def _source_pages(app: Sphinx) -> Iterator[tuple[str, dict[str, Any], str]]:
    """Generate a source page for each module."""
    formatter = HtmlFormatter(linenos="inline", linespans="line", wrapcode=True)
    for path in sorted((ROOT / "hraftd").rglob("*.py")):
        file = path.relative_to(ROOT).as_posix()
        code = highlight(path.read_text("utf-8"), PythonLexer(), formatter)
        body = f'<h1><code>{file}</code></h1>\n<div class="code-page">{code}</div>'
        yield _page(file), {"title": file, "body": body}, "page.html"


_contents_for: dict[str, Callable[..., str]] = {}


def _share_contents(
    _app: Sphinx, page: str, _template: str, context: dict[str, Any], _tree: object
) -> None:
    """
    Share one table of contents between all source pages of a package.

    Generating a separate one for each of the hundreds of pages slows the build
    considerably.
    """
    if page.startswith("code/"):
        contents = _contents_for.setdefault(dirname(page), cache(context["toctree"]))
        context["toctree"] = contents
