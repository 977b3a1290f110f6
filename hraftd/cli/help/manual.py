"""
Generates the manual page in :manpage:`man(7)` format.

argparse-manpage is not used, because a node's options and the exit statuses are not in
an ``argparse`` parser.
"""

from __future__ import annotations

from pathlib import Path
from textwrap import wrap
from time import gmtime, strftime
from typing import TYPE_CHECKING

from hraftd.cli.arguments.parsing import COMMON
from hraftd.common.environment import CLIENT_VARIABLES, LOCK_VARIABLES

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hraftd.cli.help.help_data import Command, Parameter


def _escaped(text: str) -> str:
    """Escape text for roff, so that it renders verbatim, with ASCII hyphens."""
    text = text.replace("\\", "\\e").replace("-", "\\-")
    # roff treats a line that starts with one of these as a directive.
    return f"\\&{text}" if text.startswith((".", "'")) else text


def _paragraph(text: str) -> Iterator[str]:
    return map(_escaped, wrap(text, 72, break_on_hyphens=False))


def _sentence(text: str) -> str:
    return f"{text[0].upper()}{text[1:]}."


def _entry(one: Parameter) -> Iterator[str]:
    yield ".TP"
    value = f"\\fI{_escaped(one.value)}\\fR" if one.value else ""
    names = ", ".join(f"\\fB{_escaped(name)}\\fR" for name in one.names)
    yield " ".join(filter(None, (names, value)))
    yield from _paragraph(one.help)


def page(commands: Sequence[Command], version: str) -> Iterator[str]:
    """
    Yield the lines of the page.

    :param commands: the help data of every command; the first item describes running a
        node.
    """
    node, *others = commands
    # Date the page by the modification time of the code.
    date = strftime("%Y-%m-%d", gmtime(Path(__file__).stat().st_mtime))
    yield f'.TH HRAFTD 1 {date} "hraftd {version}"'
    yield ".SH NAME"
    yield "hraftd \\- " + _escaped(node.about)
    yield ".SH SYNOPSIS"
    yield f"\\fBhraftd\\fR {_escaped(node.synopsis)}"
    yield ".br"
    yield "\\fBhraftd\\fR \\fICOMMAND\\fR [options] ..."
    yield ".SH DESCRIPTION"
    yield from _paragraph(node.text)
    yield ".PP"
    yield "If one of the commands below is given, it runs instead. Without options,"
    yield "write a new data directory, or one named like a command, as a path: ./get."
    yield ".SH OPTIONS OF A NODE"
    for option in node.options:
        yield from _entry(option)
    common: dict[str, Parameter] = {}
    yield ".SH COMMANDS"
    for command in others:
        yield f".SS hraftd {_escaped(command.synopsis)}"
        yield from _paragraph(command.text or _sentence(command.about))
        for one in (*command.arguments, *command.options):
            if one.names and one.names[0] in COMMON[:-1]:
                common[one.names[0]] = one
            elif one.help and "--help" not in one.names:
                yield from _entry(one)
    yield ".SH OPTIONS OF ALL CLIENT COMMANDS"
    yield "These options may also precede the command."
    for one in common.values():
        yield from _entry(one)
    yield ".SH ENVIRONMENT"
    for name, what in (CLIENT_VARIABLES | LOCK_VARIABLES).items():
        yield ".TP"
        yield f"\\fB{name}\\fR"
        yield from _paragraph(_sentence(what))
    yield ".SH EXIT STATUS"
    epilogs = {one.name: one.epilog for one in others}
    yield from _statuses("For client commands:", epilogs["get"])
    for name in ("lock", "run"):
        yield ".PP"
        yield from _statuses(f"For hraftd {name}:", epilogs[name])


def _statuses(heading: str, epilog: str) -> Iterator[str]:
    yield heading
    yield ".PP"
    yield ".nf"
    yield from map(_escaped, epilog.splitlines()[1:])
    yield ".fi"
