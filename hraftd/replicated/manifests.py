"""
The description of its class that each member announces when it starts.

A *manifest* travels as one more line among the member's layouts (``Batch.offers``).
Release 0.4.0 stores and passes on that line without understanding it, and announces no
manifest itself. The line starts with the number of its format.
"""

from __future__ import annotations

import json
from functools import lru_cache
from typing import TYPE_CHECKING

import msgspec

from hraftd.replicated.schemas import Schema, value_conflicts

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

_PREFIX = "manifest 1 "


class Signature(msgspec.Struct, frozen=True):
    """One version of a command."""

    parameters: dict[str, Schema]
    required: list[str]
    #: See :mod:`hraftd.replicated.fingerprints`.
    code: str
    is_retired: bool

    def conflicts(
        self, name: str, given: Collection[str], reader: Signature
    ) -> Iterator[str]:
        """Yield each reason why another version could not run a call of this one."""
        for parameter in reader.required:
            if parameter not in given:
                yield f"requires {name}({parameter})"
        for parameter in given:
            ours, theirs = self.parameters[parameter], reader.parameters.get(parameter)
            if ours != theirs:
                yield from value_conflicts(ours, theirs or {})


class Manifest(msgspec.Struct, frozen=True):
    commands: dict[str, Signature]
    state: Schema

    @property
    def line(self) -> str:
        # Unlike msgspec, this module can write an infinite limit.
        return _PREFIX + json.dumps(msgspec.to_builtins(self), separators=(",", ":"))


@lru_cache(maxsize=64)
def manifest_in(offers: frozenset[str]) -> Manifest | None:
    """Return the manifest among a member's offers, if there is one."""
    for line in offers:
        if line.startswith(_PREFIX):
            return msgspec.convert(json.loads(line.removeprefix(_PREFIX)), Manifest)
    return None
