"""
Lists and edits the roles in the text of a ``users`` file.

Each function that returns a text has checked it, and raises :exc:`SecurityError` rather
than return one that a node would reject.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import unquote

from hraftd.security.errors import SecurityError
from hraftd.security.grammar import (
    ROLE,
    check_role_name,
    encode_rights,
    parse_rights,
    role_in,
)
from hraftd.security.users import UserEntry, Users, name_in

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence


def listed_roles(text: str) -> dict[str, tuple[str, ...]]:
    """Return the rights of each role, with their prefixes decoded."""
    return {
        name: tuple(map(unquote, line.split()[1:]))
        for line in text.splitlines()
        if (name := role_in(line))
    }


def members_of(text: str, role: str) -> list[str]:
    """Return the names of the users that have a role with any of their passwords."""
    entries = (UserEntry.of(line) for line in text.splitlines() if name_in(line))
    return [*dict.fromkeys(it.name for it in entries if ROLE + role in it.rights)]


def with_role(text: str, name: str, rights: Sequence[str]) -> str:
    """
    Return the text with a new role, or with the rights of an existing role replaced.

    :param rights: as for :func:`hraftd.security.grammar.encode_rights`.
    """
    check_role_name(name)
    new = " ".join((ROLE + name, *encode_rights(rights)))
    lines = [new if role_in(line) == name else line for line in text.splitlines()]
    return _checked(lines if new in lines else [*lines, new])


def without_role(text: str, name: str) -> str:
    """
    Return the text without a role, which no user may have.

    Taking the role from its users would also lift its ``deny`` rights, unnoticed.
    """
    check_role_name(name)
    if name not in listed_roles(text):
        raise SecurityError(f"unknown role {name}")
    if members := members_of(text, name):
        others = f" and {len(members) - 1} more" if len(members) > 1 else ""
        raise SecurityError(
            f"the role {name} is in use by {members[0]}{others}; first change their "
            "rights with 'hraftd user --set-rights'"
        )
    return _checked(line for line in text.splitlines() if role_in(line) != name)


def needs_roles(text: str) -> bool:
    """Return whether a valid text has roles, ``deny`` or ``admin``, unlike 2.0.0's."""
    lines = [line.split()[2:] for line in text.splitlines() if name_in(line)]
    kinds = {kind for words in lines for kind, _ in parse_rights(words)}
    return bool(listed_roles(text) or kinds & {"deny", "admin"})


def _checked(lines: Iterable[str]) -> str:
    text = "".join(f"{line}\n" for line in lines)
    Users.parse(text, ())
    return text
