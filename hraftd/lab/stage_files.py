"""
Locates the files of the ``hraftd dev`` page, and bundles them into one file.

The page's own files are in ``hraftd/lab/page``, and nodes do not serve them. The page
also uses some scripts from the status page that each node serves. Users can save a
session as a *recording*, which must be a single file that opens without a server.
Browsers load JavaScript modules only from servers, so :func:`as_one_file` combines the
modules into one script.
"""

from __future__ import annotations

import json
import re
from base64 import b64encode
from hashlib import sha256
from pathlib import Path

from hraftd.node.web.page_files import DIRECTORY, KINDS

#: Every file that the stage may load, by name.
FILES = {
    path.name: path
    for directory in (DIRECTORY, Path(__file__).with_name("page"))
    for path in directory.iterdir()
    if path.suffix in KINDS
}

_IMPORT = re.compile(r'^import \{(.+?)\} from "\./(.+?)\.js";$', re.MULTILINE)
_EXPORT = re.compile(
    r"^export (?=(?:(?:async )?function\*?|class|const) (\w+))", re.MULTILINE
)
_HEAD = re.compile(r"<link .*<script .*?</script>", re.DOTALL)


def as_one_file(content: object) -> str:
    """
    Return the page as a self-contained HTML document.

    :param content: the recording to play, as JSON-serializable data. If this is
        ``None``, the document contains ``null`` as a placeholder for a recording.
    """
    script = "".join(_bundle("stage", set()))
    style = "".join(
        FILES[name].read_text("utf-8") for name in ("page.css", "stage.css")
    )
    # Escape "<" so that text in the recording cannot close or open an element.
    data = json.dumps(content, separators=(",", ":")).replace("<", "\\u003c")
    policy = (
        f"default-src 'none'; script-src {_hash(script)}; style-src {_hash(style)}; "
        "base-uri 'none'; form-action 'none'; require-trusted-types-for 'script'"
    )
    head = (
        f'<meta http-equiv="Content-Security-Policy" content="{policy}">\n'
        f"<style>{style}</style>\n"
        f'<script type="application/json" id="content">{data}</script>\n'
        f'<script type="module">{script}</script>'
    )
    html = FILES["stage.html"].read_text("utf-8")
    return _HEAD.sub(lambda _: head, html, count=1)


def _hash(text: str) -> str:
    """Return the Content-Security-Policy source that allows this inline text."""
    digest = sha256(text.encode("utf-8")).digest()
    return f"'sha256-{b64encode(digest).decode()}'"


def _bundle(name: str, included: set[str]) -> list[str]:
    """
    Return the source of a JavaScript module and of the modules that it imports.

    Each module is wrapped in a function, and comes after the modules that it imports.

    :param included: the modules that are already in the bundle; this call adds to it.
    """
    if name in included:
        return []
    included.add(name)
    text = FILES[f"{name}.js"].read_text("utf-8")
    imports = _IMPORT.findall(text)
    dependencies = []
    for _, module in imports:
        dependencies += _bundle(module, included)
    exports = ", ".join(_EXPORT.findall(text))
    text = _IMPORT.sub(lambda match: f"const {{{match[1]}}} = module_{match[2]};", text)
    body = _EXPORT.sub("", text)
    return [
        *dependencies,
        f"const module_{name} = (() => {{\n{body}\nreturn {{ {exports} }};\n}})();\n",
    ]
