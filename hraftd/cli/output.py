"""
The output of a command: tables and colours for people, plain text and JSON for scripts.

Keys and values may contain any character, including terminal control characters. On a
terminal, unprintable characters are shown as escapes. When the output is piped,
everything is written unchanged, except for line breaks where each item has one line.

If the reader has closed the pipe, as ``head`` does, writing raises
:exc:`BrokenPipeError` and :mod:`hraftd.cli.closed_pipe` ends the process. Any other
write error, such as a full disk, raises :exc:`OutputError`.
"""

from __future__ import annotations

import json
import os
import re
import sys
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn, TextIO

from attrs import asdict, define, field

from hraftd.cli.closed_pipe import is_broken_pipe
from hraftd.common.printable import printable
from hraftd.common.redaction import redact

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from rich.console import Console

    from hraftd.client import Event, Item

#: On a terminal, cells are first truncated to this many characters, which is wider than
#: any terminal.
_LONGEST_CELL = 1_000

#: The minimum width of the last column on a terminal.
_MIN_WIDTH = 12

#: The space between two columns.
_GAP = "  "

_to_json = json.JSONEncoder(ensure_ascii=False).encode

#: Whatever ends a line for ``str.splitlines``, and so for some reader.
_LINE_BREAK = re.compile("[\n\r\v\f\x1c-\x1e\x85\u2028\u2029]")


def json_fields(key: Item | Event) -> dict[str, object]:
    """Return the fields of a key or a change; ``ephemeral`` only if it has a mark."""
    fields = asdict(key)
    if key.ephemeral is None:
        del fields["ephemeral"]
    return fields


def count_keys(keys: object) -> str:
    """Format a count of keys, such as ``1 key`` or ``2 keys``."""
    return f"{keys} key" if keys == 1 else f"{keys} keys"


class OutputError(OSError):
    """The output cannot be written."""


@contextmanager
def writing() -> Iterator[None]:
    """
    Convert standard output write errors to :exc:`OutputError`, except broken pipes.

    :raises OutputError: if the output cannot be written.
    :raises BrokenPipeError: if the reader has closed the pipe.
    """
    try:
        yield
    except OSError as error:
        if is_broken_pipe(error):
            raise
        raise OutputError(error.errno, error.strerror) from error


def _new_console(out: TextIO) -> Console:
    """Return a Rich console that raises on a broken pipe instead of exiting."""
    # Imported here because rich is slow to import, and most commands do not need it.
    from rich.console import Console

    class RaisingConsole(Console):
        def on_broken_pipe(self) -> NoReturn:
            raise

    return RaisingConsole(
        file=out,
        force_terminal=None if out.isatty() else False,
        highlight=False,
        markup=False,
        emoji=False,
    )


def _null_stream() -> TextIO:
    # Replaces a stream that was already closed when the process started.
    return Path(os.devnull).open("w", encoding="utf-8")


@define
class Screen:
    """The standard output and the standard error of a command."""

    out: TextIO = field(factory=lambda: sys.stdout or _null_stream())
    err: TextIO = field(factory=lambda: sys.stderr or _null_stream())
    _console: Console | None = field(default=None, init=False)

    def __attrs_post_init__(self) -> None:
        """
        Configure both streams to escape any characters that they cannot encode.

        A stream that is redirected to a file or a pipe always uses UTF-8.
        """
        for stream in (self.out, self.err):
            if hasattr(stream, "reconfigure"):
                # Characters that a terminal lacks are written as escapes.
                encoding = None if stream.isatty() else "utf-8"
                stream.reconfigure(encoding=encoding, errors="backslashreplace")

    @property
    def console(self) -> Console:
        """The Rich console, used for coloured output and the terminal's width."""
        if self._console is None:
            self._console = _new_console(self.out)
        return self._console

    @property
    def is_terminal(self) -> bool:
        return self.out.isatty()

    def line(self, text: str) -> None:
        """Write a human-readable line to the standard output."""
        with writing():
            self.out.write(f"{printable(text)}\n")
            self.out.flush()

    def error(self, text: str) -> None:
        """Write a line to the standard error, without any secret that it quotes."""
        self.err.write(f"{printable(redact(text))}\n")
        self.err.flush()

    def confirm(self, question: str) -> bool:
        """Prompt the user, and return whether the answer is ``yes``."""
        self.err.write(f"{question}Type yes to continue: ")
        self.err.flush()
        answer = "" if sys.stdin is None else sys.stdin.readline()
        if not answer.endswith("\n"):
            self.err.write("\n")
        return answer.strip() == "yes"

    def lines(self, texts: Iterable[str]) -> None:
        """Write each string on a single line, as :meth:`readable` escapes it."""
        self.exact("".join(f"{self.readable(text)}\n" for text in texts))

    def exact(self, data: str) -> None:
        """Write text to standard output verbatim, as UTF-8 regardless of the locale."""
        # In tests the stream may have no binary buffer.
        binary = getattr(self.out, "buffer", None)
        with writing():
            if binary is None:
                self.out.write(data)
            else:
                self.out.flush()
                # A file name may contain bytes that are not UTF-8.
                binary.write(data.encode("utf-8", "surrogateescape"))
            self.out.flush()

    def json(self, *documents: object) -> None:
        """Write JSON documents, each on one line."""
        self.exact("".join(f"{self.as_json(document)}\n" for document in documents))

    def as_json(self, document: object) -> str:
        """Return JSON that takes one line, and is safe to show on a terminal."""
        text = _to_json(document)
        if self.is_terminal and not text.isprintable():
            # Use JSON's own escapes for characters that could move the cursor.
            return json.dumps(document)
        if text.isascii():
            return text
        # JSON allows the other line breaks in a string.
        return _LINE_BREAK.sub(lambda it: json.dumps(it[0])[1:-1], text)

    def table(
        self,
        columns: Sequence[str],
        rows: Iterable[Sequence[object]],
        *,
        has_head: bool = True,
    ) -> None:
        """
        Write a table. On a terminal, the last column is truncated to fit.

        :param columns: the headings. A column whose heading starts with ``>`` is
            right-aligned. If the first heading is empty, the first column holds
            flags, and every row that has a flag is highlighted.
        :param has_head: whether to write the headings; false when continuing a table.
        """
        cells = [
            ["-" if cell is None else self.readable(str(cell)) for cell in row]
            for row in rows
        ]
        width = self.console.width if self.is_terminal else None
        head, *lines = _lines(columns, cells, width)
        with writing():
            if has_head:
                self._styled(head, "bold")
            for row, line in zip(cells, lines, strict=True):
                if not columns[0] and row[0]:
                    self._styled(line, "green")
                else:
                    self.out.write(line + "\n")
            self.out.flush()

    def _styled(self, line: str, style: str) -> None:
        if self.is_terminal:
            self.console.print(line, style=style, soft_wrap=True)
        else:
            self.out.write(line + "\n")

    def readable(self, text: str) -> str:
        """
        Escape text so that it prints on one line.

        If the output is not a terminal, only line breaks are escaped.
        """
        if self.is_terminal:
            return printable(text)
        return _LINE_BREAK.sub(lambda it: ascii(it[0])[1:-1], text)

    def prefixed(self, prefix: str, style: str, text: str) -> None:
        """Write a line of another program's output, after a coloured prefix."""
        from rich.text import Text

        line = Text.assemble((prefix, style), printable(text, keep="\t"))
        with writing():
            self.console.print(line, soft_wrap=True)
            self.out.flush()


def _lines(
    columns: Sequence[str], rows: list[list[str]], width: int | None
) -> Iterator[str]:
    """
    Yield the lines of a table, the headings first.

    ``rich.table`` is not used, because it takes seconds for thousands of rows.

    :param width: the width of the terminal, at which the last column is truncated;
        ``None`` for no limit.
    """
    is_right = [head.startswith(">") for head in columns]
    table = [[head.removeprefix(">") for head in columns], *rows]
    if width is not None:
        # A value may be far longer than any terminal is wide.
        table = [[cell[:_LONGEST_CELL] for cell in row] for row in table]
    widths = [max(map(_width, column)) for column in zip(*table, strict=True)]
    if width is not None:
        left = width - sum(widths[:-1]) - len(_GAP) * (len(columns) - 1)
        widths[-1] = min(widths[-1], max(left, _MIN_WIDTH))
    last = len(columns) - 1
    for row in table:
        cells = []
        for position, cell in enumerate(row):
            blanks = " " * (widths[position] - _width(cell))
            if position == last and width is not None and _width(cell) > widths[last]:
                from rich.cells import set_cell_size

                cell = set_cell_size(cell, widths[last] - 1) + "\u2026"
            if is_right[position]:
                cell = blanks + cell
            elif position != last:
                cell += blanks
            cells.append(cell)
        yield _GAP.join(cells)


def _width(text: str) -> int:
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)
