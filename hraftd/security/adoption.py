"""
What becomes of the ``users`` files once a cluster has *adopted* their text.

From then on the users are part of the replicated state, and ``hraftd user`` replaces
its own copy of the file with a *marker*. Other copies remain, and an editor or an older
command can still change them. Such a copy cannot be told from an outdated one, so it
must not give anyone access. But a removal must not be ignored either. Hence the rule:
*a file that changes after the adoption can only take away*.
"""

from __future__ import annotations

from hashlib import sha256
from typing import TYPE_CHECKING

from hraftd.security.grammar import role_in
from hraftd.security.users import CertificateEntry, name_in

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.security.users import User, Users

#: The last line is invalid in a ``users`` file, so releases up to 2.0.0 refuse to edit
#: the marker, or to start with it. They quote its first word.
MARKER = """\
# The cluster keeps its users itself. Change them with: hraftd user
users-are-in-the-cluster:upgrade-hraftd -
"""


def is_marker(text: str) -> bool:
    return text.split() == MARKER.split()


def digest_of(text: str) -> str:
    """Return the first digits of a text's SHA-256, as a node's status reports them."""
    return sha256(text.encode()).hexdigest()[:8]


def suspended_names(adopted: Users, in_file: Users, current: Users) -> frozenset[str]:
    """Return whom a file has removed or changed, unless the cluster did the same."""
    # By name, since the cluster may have given a user other passwords in the meantime.
    return _changed(adopted, in_file) & _changed(current, in_file)


def _changed(users: Users, other: Users) -> frozenset[str]:
    """Return who has a credential that the other users lack, or give other rights."""
    return frozenset(
        user.name
        for user in _all(users)
        if other.with_credential(user.credential) != user
    )


def _all(users: Users) -> Iterator[User]:
    everyone = users.anyone, *users.by_digest.values(), *users.by_certificate.values()
    return (user for user in everyone if user.credential)


def password_digests(text: str) -> set[str]:
    """Return the digests of the passwords in a valid text."""
    lines = filter(name_in, text.splitlines())
    return {line.split()[1] for line in lines} - {"-"}


def changed_names(before: str, after: str) -> tuple[list[str], list[str]]:
    """Return the users, and the roles, whose lines differ between two valid texts."""
    lines = {*before.splitlines()} ^ {*after.splitlines()}
    users = filter(None, map(_owner, lines))
    roles = filter(None, map(role_in, lines))
    return sorted({*users}), sorted({*roles})


def _owner(line: str) -> str:
    certificate = CertificateEntry.of(line)
    return name_in(line) if certificate is None else certificate.name
