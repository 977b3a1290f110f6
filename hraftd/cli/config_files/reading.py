"""Reads and decodes a file, and passes its text to the parser for its format."""

from __future__ import annotations

import json
import re
import sys
from os.path import expanduser
from pathlib import Path
from typing import TYPE_CHECKING

from hraftd.cli.arguments.config_options import FORMATS
from hraftd.cli.config_files.flattening import flatten
from hraftd.cli.config_files.tree import MAX_SIZE, Document, InvalidFile
from hraftd.cli.exit_codes import FAILED, USAGE, CommandError

if TYPE_CHECKING:
    from hraftd.cli.config_files.flattening import Setting
    from hraftd.cli.config_files.tree import Table

_EXTENSIONS = {"jsonc": "json", "yml": "yaml", **{name: name for name in FORMATS}}

#: Matches the start of a JSON object, list of objects or comment, but not a TOML table.
_JSON_START = re.compile(r"\s*(\{|\[\s*[]{]|/[/*])")

#: How many documents an error message lists.
_LISTED = 10


def read_settings(
    file: str, file_format: str | None, prefix: str, document: int | None = None
) -> dict[str, Setting]:
    """
    Read the settings from a file, or from standard input if ``file`` is ``-``.

    :param file_format: one of ``FORMATS``, or ``None`` to detect it.
    :param document: which of the file's documents to read, counted from 1.
    :raises CommandError: if the file cannot be imported. The message names the file,
        the line and the problem.
    """
    text = ""
    try:
        text = _decode(_read(file))
        documents = _parse(text, file_format or _format_of(file, text))
        return flatten(_choose(documents, document), prefix)
    except InvalidFile as error:
        hint = "" if error.line is None else _hint(text, error.line)
        raise CommandError(
            FAILED, f"{location(file, error.line)}: {error}{hint}"
        ) from None


def _hint(text: str, number: int) -> str:
    """Return a hint if an invalid line contains a typical copy-and-paste artefact."""
    line = "".join(text.split("\n", number)[number - 1 : number])
    if line.startswith("```"):
        return "; remove the Markdown code fence"
    if "\N{NO-BREAK SPACE}" in line:
        return "; the line contains a non-breaking space (U+00A0)"
    return ""


def location(file: str, line: int | None = None) -> str:
    """Format a file name and line number for an error message."""
    name = "standard input" if file == "-" else file
    return name if line is None else f"{name}, line {line}"


def _read(file: str) -> bytes:
    if not file:
        raise CommandError(USAGE, "the file name is empty")
    if file == "-" and sys.stdin is None:
        raise CommandError(USAGE, "standard input is closed; specify a file")
    try:
        if file == "-":
            data = sys.stdin.buffer.read(MAX_SIZE + 1)
        else:
            with Path(expanduser(file)).open("rb") as stream:
                data = stream.read(MAX_SIZE + 1)
    except OSError as error:
        raise InvalidFile(error.strerror or str(error)) from None
    if len(data) > MAX_SIZE:
        raise InvalidFile(f"the file is larger than {MAX_SIZE >> 20} MiB; split it")
    return data


def _decode(data: bytes) -> str:
    """Decode UTF-8, UTF-16 or UTF-32 (BOM optional), and normalize line endings."""
    # This is not specific to JSON: it only looks for a BOM or leading zero bytes.
    try:
        text = data.decode(json.detect_encoding(data))
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise InvalidFile("not valid UTF-8; save the file as UTF-8", line) from None
    text = text.lstrip("\ufeff").replace("\r\n", "\n").replace("\r", "\n")
    if "\0" in text:
        # PowerShell's >> appends UTF-16 to a file of any encoding.
        reason = "the file contains binary data or mixed encodings; save it as UTF-8"
        raise InvalidFile(reason, text.count("\n", 0, text.index("\0")) + 1)
    return text


def _format_of(file: str, text: str) -> str:
    """
    Detect a file's format from its name or, failing that, from its content.

    If the name has several extensions, the last recognized one is used.
    """
    _, *extensions = Path(file).name.lower().split(".")
    for extension in reversed(extensions):
        if extension in _EXTENSIONS:
            return _EXTENSIONS[extension]
    if _JSON_START.match(text) or not text.strip():
        return "json"
    choices = "|".join(FORMATS)
    raise CommandError(
        USAGE, f"{location(file)}: unknown format; use --format {choices}"
    )


def _parse(text: str, file_format: str) -> list[Document]:
    # Each library takes a while to import, and only one is needed.
    match file_format:
        case "yaml":
            from hraftd.cli.config_files import yaml_format

            return yaml_format.parse(text)
        case "properties":
            from hraftd.cli.config_files import properties_format

            return properties_format.parse(text)
        case "toml":
            from hraftd.cli.config_files.toml_format import parse
        case "env":
            from hraftd.cli.config_files.env_format import parse
        case _:
            from hraftd.cli.config_files.json_format import parse
    return [Document(parse(text), line=1)]


def _choose(documents: list[Document], number: int | None) -> Table:
    count = len(documents)
    if number is None and count > 1:
        lines = ", ".join(str(document.line) for document in documents[:_LISTED])
        more = ", ..." if count > _LISTED else ""
        raise InvalidFile(
            f"the file has {count} documents (at lines {lines}{more}); choose one with "
            f"--document N, from 1 to {count}"
        )
    if number is None:
        return documents[0].table if documents else {}
    if number > count:
        raise InvalidFile(f"there is no document {number}; the file has {count}")
    return documents[number - 1].table
