"""Reads the file that lists the members of a recovered cluster."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from hraftd.cli.config_files.json_format import to_strict_json
from hraftd.cli.config_files.tree import InvalidFile
from hraftd.common.addresses import dialled_address
from hraftd.common.paths import read_text_file
from hraftd.node.recovery import CannotRecover
from hraftd.raft.configuration import Server, Suffrage, check_server_id

if TYPE_CHECKING:
    from pathlib import Path


def read_members(file: Path) -> list[Server]:
    """
    Read the new members of a cluster from a file, in the order of the file.

    The file holds a JSON list of objects with the fields ``id`` and ``raft``, and
    optionally ``http`` and ``voter``, which is true by default. It may have comments
    and trailing commas.

    :raises CannotRecover: if the file cannot be read, or the membership is invalid.
    """
    try:
        # This also reads UTF-16, as written on Windows, and skips byte order marks.
        data = read_text_file(file)
        text, _ = to_strict_json(data.decode(json.detect_encoding(data)))
        document = json.loads(text, object_pairs_hook=_reject_duplicates)
        if not isinstance(document, list):
            raise ValueError("expected a JSON list of members")
        members = [_read_member(member) for member in document]
        _check_membership(members)
    except OSError as error:
        raise CannotRecover(f"cannot read {file}: {error.strerror}") from error
    except json.JSONDecodeError as error:
        raise CannotRecover(f"{file} is not JSON: {error}") from error
    except UnicodeDecodeError as error:
        raise CannotRecover(f"{file} is not valid UTF-8; save it as UTF-8") from error
    except (InvalidFile, ValueError) as error:
        raise CannotRecover(f"{file} is invalid: {error}") from error
    return members


def _reject_duplicates(pairs: list[tuple[str, object]]) -> dict[str, object]:
    members = dict(pairs)
    if len(members) != len(pairs):
        raise ValueError("a member has a duplicate field")
    return members


def _read_member(member: object) -> Server:
    match member:
        case {"id": str(server_id), "raft": str(raft), **others}:
            http = others.pop("http", None)
            is_voter = others.pop("voter", True)
        case _:
            raise ValueError(
                "each member must be an object with the string fields id and raft"
            )
    check_server_id(server_id)
    if not isinstance(http, str | None):
        raise ValueError(f"the http field of {server_id} must be a string")
    if not isinstance(is_voter, bool):
        raise ValueError(f"the voter field of {server_id} must be true or false")
    if others:
        raise ValueError(
            f"{server_id} has the unknown field {next(iter(others))!r}; expected id, "
            "raft, http and voter"
        )
    return Server(
        server_id,
        _dialled(server_id, raft),
        "" if http is None else _dialled(server_id, http),
        Suffrage.VOTER if is_voter else Suffrage.NONVOTER,
    )


def _dialled(server_id: str, text: str) -> str:
    try:
        return dialled_address(text)
    except ValueError as error:
        raise ValueError(f"address of {server_id}: {error}") from error


def _check_membership(members: list[Server]) -> None:
    """Check that ids and addresses are unique, and that there is a voter."""
    ids: set[str] = set()
    owners: dict[str, str] = {}
    for member in members:
        if member.id in ids:
            raise ValueError(f"{member.id} is listed twice")
        ids.add(member.id)
        for address in filter(None, (member.raft, member.http)):
            if address in owners:
                raise ValueError(
                    f"{address} is used by both {owners[address]} and {member.id}"
                    if owners[address] != member.id
                    else (
                        f"{member.id} uses {address} as both its raft and its http "
                        "address"
                    )
                )
            owners[address] = member.id
    if not any(member.is_voter for member in members):
        raise ValueError("at least one member must be a voter")
