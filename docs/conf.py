"""
Sphinx configuration.

To build the documentation, run this from the root of the checkout::

    pip install ".[docs]"
    python -m sphinx -W --keep-going -n docs docs/build/html
"""

import sys
from pathlib import Path
from runpy import run_path

from docutils import nodes

ROOT = Path(__file__).parent.parent
# Make the package and the extensions in docs/extensions importable.
sys.path.insert(0, str(ROOT))

project = "hraftd"
author = "the authors of hraftd"
version = release = run_path(str(ROOT / "hraftd" / "__init__.py"))["__version__"]

extensions = [
    "sphinx.ext.autodoc",
    "docs.extensions.code_links",
    "docs.extensions.interfaces",
    "docs.extensions.navigation",
]
exclude_patterns = ["build", "benchmarks/figures.rst"]
nitpicky = True
# Twisted interfaces. Twisted's documentation has no inventory that Sphinx can read.
nitpick_ignore = [("py:class", "IReactorTime"), ("py:class", "IAgent")]
# Type aliases for unions and callables, which autodoc mistakes for classes, and a base
# class of Client.
nitpick_ignore += [
    ("py:class", name)
    for name in (
        "Condition",
        "Duration",
        "Fetch",
        "hraftd.raft.ready.Fetch",
        "KeyIterators",
        "Level",
        "Operation",
        "Read",
        "Write",
        "WriteResult",
    )
]
# The types of decorators and callbacks, which the methods' docstrings describe.
nitpick_ignore += [("py:class", name) for name in ("AsyncDecorator", "OnChange")]
# Type parameters.
nitpick_ignore += [("py:class", name) for name in ("Method", "P", "State", "T")]
# Imported only for type checking, so autodoc does not know their modules.
nitpick_ignore += [("py:class", "PathLike"), ("py:class", "ClientOptions")]
# Most examples are typed into a shell.
highlight_language = "console"

autodoc_default_options = {"members": True}
autodoc_member_order = "bysource"
autodoc_typehints_format = "short"

code_links_included = {
    "README.rst": "index",
    "conf/README.rst": "several-machines",
    "CHANGELOG.rst": "changes",
    "docs/benchmarks/figures.rst": "benchmarks/index",
}

html_theme = "furo"
html_title = f"hraftd {release}"
html_static_path = ["static"]
html_css_files = ["code.css"]
html_copy_source = False
html_show_copyright = False


def setup(app):
    """
    Leave tables of contents to the theme, which shows one beside each page.

    The documents keep their own tables for readers on a code host, which adds none.
    """
    app.connect("doctree-read", _without_contents)
    app.connect("include-read", _with_images)
    app.connect("autodoc-process-signature", _with_twisted_watch)


def _with_twisted_watch(app, kind, name, thing, options, signature, returns):
    """Say which of the three classes named ``Watch`` the Twisted client returns."""
    if name == "hraftd.client.Client.watch":
        return signature, "~hraftd.client.watching.Watch"
    return None


def _with_images(app, path, document, content):
    """Fix the README's image paths, which are relative to the repository root."""
    content[0] = content[0].replace(".. image:: docs/", ".. image:: ")


def _without_contents(app, doctree):
    for topic in list(doctree.findall(nodes.topic)):
        if "contents" in topic["classes"]:
            topic.parent.remove(topic)
    for title in doctree.findall(nodes.title):
        # The title would link back to the removed table of contents.
        title.attributes.pop("refid", None)
