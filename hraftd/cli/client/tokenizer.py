"""
Splits input into words, as a POSIX shell does.

Python's :mod:`shlex` has the same rules, but it copies the current word for every
character, which is far too slow for a value of a megabyte.

Unlike in ``sh``, a backslash does not continue a line, and inside double quotes it
escapes only a double quote or a backslash. A script is in UTF-8, with LF, CRLF or CR
line endings.
"""

from __future__ import annotations

import re
import sys

from attrs import define, field

#: The parts of a word: plain characters, an escaped character, or a quoted string.
_SEGMENT = re.compile(
    r"""[^ \t\r\n'"\\]++|\\.?|'[^']*+'|"(?:[^"\\]++|\\.)*+\"""", re.DOTALL
)
_WORD = re.compile(f"(?:{_SEGMENT.pattern})++", re.DOTALL)

#: For each open quote (or none), matches up to the next significant quote character.
_MARK = {
    "": re.compile(r"""(?:[^'"\\]++|\\.)*+(['"])""", re.DOTALL),
    "'": re.compile(r"[^']*+(')"),
    '"': re.compile(r'(?:[^"\\]++|\\.)*+(")', re.DOTALL),
}


@define
class Lines:
    """Collects the lines of a command until its last quote is closed."""

    _lines: list[str] = field(factory=list)
    #: The quote character that is currently open, or an empty string.
    _open: str = ""

    def __bool__(self) -> bool:
        return bool(self._lines)

    def add(self, line: str) -> list[str] | None:
        """Add a line; return the command's words, or ``None`` if a quote is open."""
        if not self._lines and line.lstrip().startswith("#"):
            return []
        self._lines.append(line)
        position = 0
        while found := _MARK[self._open].match(line, position):
            self._open = "" if self._open else found[1]
            position = found.end()
        if self._open:
            return None
        text = "".join(self._lines).rstrip("\r\n")
        self._lines.clear()
        return [
            "".join(map(_unquoted, _SEGMENT.findall(word)))
            for word in _WORD.findall(text)
        ]


def _unquoted(segment: str) -> str:
    match segment[0]:
        case "'":
            return segment[1:-1]
        case '"':
            return re.sub(r'\\(["\\])', r"\1", segment[1:-1])
        # On Windows a backslash usually separates directories.
        case "\\" if sys.platform != "win32" or segment[1:] in ("'", '"', " "):
            return segment[1:] or segment
        case _:
            return segment
