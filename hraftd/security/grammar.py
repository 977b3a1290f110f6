"""
How rights are written: words such as ``read:config/``, ``deny:prod/`` and ``role:dev``.

A line of the ``users`` file has them after its name, with percent-encoded prefixes. A
role's line begins with ``role:NAME``. hraftd 2.0.0 rejects a file that has such a line,
or ``role:``, ``deny:`` or ``admin`` as a right, so it never enforces only a part.
"""

from __future__ import annotations

import re
from difflib import get_close_matches
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote

from hraftd.common.redaction import may_be_secret
from hraftd.security.errors import SecurityError
from hraftd.security.rights import ALL_RIGHTS, ETCD_KEYS, PrefixRights

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

#: The valid names of users and roles.
NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}")

#: Precedes a role's name, both on its own line and among a user's rights.
ROLE = "role:"

_GRANTS = "read", "write", "call"
_KINDS = *_GRANTS, "deny", "role", "admin"

#: The form of a right such as ``list:prod/``, which a password is unlikely to have.
_WORD_AND_PATH = re.compile(r"[a-z-]+:.*/.*")
_NOT_SHOWN = "(not shown, since it may be a password)"

#: Under this prefix, the names of the etcd keys that have a lease are stored again.
_ETCD_ATTACHMENTS = "etcd/leased/"

#: A kind of right, and the decoded text after its colon.
type Right = tuple[str, str]

#: What some rights allow together, and whether ``admin`` is one of them.
type Combined = tuple[PrefixRights, bool]


def parse_rights(words: Iterable[str]) -> list[Right]:
    """Parse rights with percent-encoded prefixes, or raise :exc:`SecurityError`."""
    return [_parse_right(word) for word in words]


def _parse_right(word: str) -> Right:
    kind, colon, argument = word.partition(":")
    needs_argument = bool(colon) or kind in ("deny", "role")
    is_valid = bool(argument) == needs_argument and not (kind == "admin" and colon)
    if kind not in _KINDS or not is_valid:
        # Other programs take a new user's password in this position.
        is_misspelled = word in _KINDS or get_close_matches(kind.lower(), _GRANTS)
        typed = unquote(word)
        has_prefix = _WORD_AND_PATH.fullmatch(typed) and not may_be_secret(typed)
        shown = repr(word) if is_misspelled or has_prefix else _NOT_SHOWN
        raise SecurityError(
            f"invalid access right {shown}; expected read, read:PREFIX, write, "
            "write:PREFIX, deny:PREFIX, role:NAME or admin (or call or call:METHOD for "
            "a replicated class)"
        )
    if kind == "role":
        check_role_name(unquote(argument))
    try:
        return kind, unquote(argument, errors="strict")
    except UnicodeDecodeError:
        raise SecurityError(f"the prefix in {word!r} is not valid UTF-8") from None


def encode_rights(rights: Sequence[str]) -> list[str]:
    """
    Return rights as they are written in the ``users`` file.

    :param rights: rights such as ``read:config/``, with unencoded prefixes. An asterisk
        needs a backslash before it, so that nobody takes it for a wildcard.
    :raises SecurityError: if a right is invalid.
    """
    literal = [right.replace(r"\*", "*") for right in rights]
    encoded = [quote(right, safe="/:", errors="surrogateescape") for right in literal]
    parse_rights(encoded)
    for right in rights:
        if "*" in right.replace(r"\*", ""):
            raise SecurityError(
                f"invalid access right {right!r}: * is not a wildcard. A prefix covers "
                r"all keys that start with it; for a literal asterisk, write \*"
            )
    return encoded


def check_role_name(name: str) -> None:
    """Raise :exc:`SecurityError` if a role cannot have this name."""
    if not NAME.fullmatch(name):
        raise SecurityError(
            f"{name!r} is not a valid role name: use up to 64 letters, digits and ._@-"
        )


def role_in(line: str) -> str | None:
    """Return the name of the role that a ``users`` line defines, if it defines one."""
    first, *_ = line.split(maxsplit=1) or [""]
    return first.removeprefix(ROLE) if first.startswith(ROLE) else None


def parse_role(line: str) -> Combined:
    """Return what a role's line allows, or raise :exc:`SecurityError`."""
    first, *words = line.split()
    check_role_name(first.removeprefix(ROLE))
    rights = parse_rights(words)
    if any(kind == "role" for kind, _ in rights):
        raise SecurityError(
            "a role cannot include another role; give both roles to the user"
        )
    return combine(f"the role {first.removeprefix(ROLE)}", rights, {})


def combine(
    owner: str, rights: Iterable[Right], roles: Mapping[str, Combined]
) -> Combined:
    """
    Return what some rights allow together with their roles.

    :param owner: who has the rights, for messages.
    :raises SecurityError: if a role is unknown, or the rights contradict each other.
    """
    found: dict[str, list[str]] = {kind: [] for kind in _KINDS}
    for kind, argument in rights:
        found[kind].append(argument)
    read = tuple(map(_as_stored, found["read"] + found["write"]))
    write = tuple(map(_as_stored, found["write"]))
    call = tuple(found["call"])
    deny = tuple(map(_as_stored, found["deny"]))
    if any(it.startswith(ETCD_KEYS) or ETCD_KEYS.startswith(it) for it in deny):
        deny += (_ETCD_ATTACHMENTS,)
    is_admin = bool(found["admin"])
    for name in dict.fromkeys(found["role"]):
        if name not in roles:
            raise SecurityError(
                f"{owner} has the unknown role {name}; create it with 'hraftd role'"
            )
        role, has_admin = roles[name]
        read += role.read
        write += role.write
        call += role.call
        deny += role.deny
        is_admin |= has_admin
    if is_admin and deny:
        raise SecurityError(
            f"{owner} cannot have both admin and deny, because an administrator can "
            "change all rights"
        )
    return ALL_RIGHTS if is_admin else PrefixRights(read, write, call, deny), is_admin


def _as_stored(prefix: str) -> str:
    """
    Return a prefix in the form of the keys that it is meant to match.

    An etcd key is stored with one character per byte, so it would never match a
    non-ASCII prefix as people write it. A prefix that has that form already is kept.
    """
    if prefix.startswith(ETCD_KEYS):
        try:
            prefix.encode("latin-1").decode()
        except UnicodeError:
            return prefix.encode("utf-8", "surrogateescape").decode("latin-1")
    return prefix
