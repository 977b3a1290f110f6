"""
The pages of the documentation, and the commands that they tell readers to type.

A literal block is shell input unless it names another language. If it has prompts, it
also shows the output of each command; otherwise each line is a command. A number in a
comment after a command is its exit status or HTTP status.
"""

import re
import shlex
from pathlib import Path
from textwrap import dedent
from typing import TYPE_CHECKING

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Iterator

ROOT = Path(__file__).parents[2]

#: The pages of the manual and the folders' READMEs, as paths relative to the root.
PAGES = (
    "README.rst",
    *(path.relative_to(ROOT).as_posix() for path in sorted(ROOT.glob("*/README.rst"))),
    *(
        path.relative_to(ROOT).as_posix()
        for path in sorted((ROOT / "docs").rglob("*.rst"))
        if "build" not in path.parts
    ),
)

#: The line before a literal block, which may name its language, and all lines below it
#: that are indented at least as far as the first one.
_BLOCK = re.compile(
    r"^ *(?:\.\. code-block:: (?P<language>\w+)|(?!\.\. ).*::)\n\n"
    r"(?P<text>(?P<margin> +).*\n(?:\n|(?P=margin).*\n)*)",
    re.M,
)


@frozen
class Command:
    line: str
    #: What the page shows of its output; ``None`` if it shows nothing.
    shown: str | None = None
    status: int = 0


def text_of(page: str) -> str:
    return (ROOT / page).read_text("utf-8")


def blocks(text: str, language: str = "console") -> list[str]:
    """Return the literal blocks of that language."""
    return [
        dedent(found["text"]).strip("\n") + "\n"
        for found in _BLOCK.finditer(text)
        if (found["language"] or "console") == language
    ]


def without_blocks(text: str) -> str:
    """Return a text without the contents of its literal blocks."""
    return _BLOCK.sub(lambda found: found[0].removesuffix(found["text"]), text)


def commands(text: str) -> Iterator[Command]:
    """Find all commands of a page, or of a part of one."""
    for block in blocks(text):
        if block.startswith("$ "):
            for part in re.split(r"^\$ ", block, flags=re.M)[1:]:
                line, shown = _first_line(part)
                status = re.search(r" # (\d+)$", line)
                yield Command(line, shown, int(status[1]) if status else 0)
        else:
            while block.strip():
                line, block = _first_line(block)
                yield Command(line)


def _first_line(text: str) -> tuple[str, str]:
    """Split off the first shell line, which extends to the end of any open quote."""
    line = ""
    for part in text.splitlines(keepends=True):
        line += part
        try:
            shlex.split(line, comments=True)
        except ValueError:
            continue
        if not line.endswith("\\\n"):
            break
    return re.sub(r" *\\\n *", " ", line).strip(), text[len(line) :]


def literals(text: str) -> list[str]:
    """Return the text of each inline literal, with line breaks removed."""
    return [" ".join(found.split()) for found in re.findall(r"``(.+?)``", text, re.S)]


def sections(text: str) -> dict[str, str]:
    """Return the sections of a page by their titles."""
    _, *parts = re.split(r"^(.+)\n-{4,}\n", text, flags=re.M)
    return dict(zip(parts[::2], parts[1::2], strict=True))


def as_blocking(source: str) -> str:
    """Rewrite an example for the blocking client, as the manual says to."""
    return re.sub(r"\b(async|await) ", "", source).replace(".guard(", ".guard(lambda: ")
