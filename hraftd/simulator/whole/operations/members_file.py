"""Writes the file for ``hraftd recover``, and checks how it is read."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from hraftd.cli.offline.members_file import read_members
from hraftd.node.recovery import CannotRecover
from hraftd.simulator.whole.checks.promises import Promise

if TYPE_CHECKING:
    from hraftd.raft.configuration import Server
    from hraftd.simulator.whole.users.user import User


def check_members_file(user: User, members: list[Server]) -> None:
    """Check that a right file gives these members, and that wrong ones are refused."""
    file = user.cluster.directory / "members.json"
    listed = [{"id": one.id, "raft": one.raft, "http": one.http} for one in members]
    file.write_text(json.dumps(listed), user.rng.choice(("utf-8-sig", "utf-16")))
    if (found := read_members(file)) != members:
        user.verdict.fail(Promise.OPERATIONS, f"{listed} is read as {found}")
    for text in _mistakes(listed[0]):
        file.write_text(text, "latin-1")
        with suppress(CannotRecover):
            read_members(file)
            user.verdict.fail(Promise.OPERATIONS, f"a recovery accepts {text}")


def _mistakes(member: dict[str, Any]) -> list[str]:
    documents: tuple[object, ...] = (
        member,
        [],
        [member, {"id": member["id"], "raft": "other.test:1"}],
        [member, {"id": "other", "raft": member["raft"]}],
        [{"id": member["id"]}],
        [member | {"http": member["raft"]}],
        [member | {"http": 80}],
        [member | {"raft": "host.test:port"}],
        [member | {"voter": False}],
        [member | {"voter": "yes"}],
        [member | {"votes": True}],
    )
    right = json.dumps([member])
    texts = right[:-1], right.replace("http", "raft", 1), '["\xe9"]', "[" * 2000
    return [*map(json.dumps, documents), *texts]
