"""
Splits what is typed into words, as other shells do.

Python's :mod:`shlex` has the same rules, but looks at each letter, and copies the word
for it. That takes a minute for a value of a megabyte.
"""

from __future__ import annotations

import re
import sys

from attrs import define, field

#: What a word consists of: letters, one behind a backslash, and quotations.
_PIECE = re.compile(
    r"""[^ \t\r\n'"\\]++|\\.?|'[^']*+'|"(?:[^"\\]++|\\.)*+\"""", re.DOTALL
)
_WORD = re.compile(f"(?:{_PIECE.pattern})++", re.DOTALL)

#: What comes before the next quotation mark that counts, by the one that is open.
_MARK = {
    "": re.compile(r"""(?:[^'"\\]++|\\.)*+(['"])""", re.DOTALL),
    "'": re.compile(r"[^']*+(')"),
    '"': re.compile(r'(?:[^"\\]++|\\.)*+(")', re.DOTALL),
}


@define
class Lines:
    """The lines of a command whose quotation has not ended yet, if there are any."""

    _lines: list[str] = field(factory=list)
    #: The quotation mark that is open; empty for none.
    _open: str = ""

    def __bool__(self) -> bool:
        return bool(self._lines)

    def add(self, line: str) -> list[str] | None:
        """Return the words of the command; ``None`` if it goes on in the next line."""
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
            "".join(map(_unquoted, _PIECE.findall(word)))
            for word in _WORD.findall(text)
        ]


def _unquoted(piece: str) -> str:
    match piece[0]:
        case "'":
            return piece[1:-1]
        case '"':
            return re.sub(r'\\(["\\])', r"\1", piece[1:-1])
        # On Windows it separates directories.
        case "\\" if sys.platform != "win32" or piece[1:] in ("'", '"', " "):
            return piece[1:] or piece
        case _:
            return piece
