"""Tries edits of the replicated class on stored data, with ``check_upgrade``."""

from __future__ import annotations

import json
import re
import warnings
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum
from typing import TYPE_CHECKING, Annotated, Any, Literal

import msgspec

from hraftd.common.paths import is_dir
from hraftd.replicated.classes import command
from hraftd.replicated.journal.upgrade_check import check_upgrade
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.situations import Situation
from hraftd.simulator.whole.users.guestbook import (
    VERSIONS,
    Entry,
    Guestbook,
    Second,
    inconsistency,
)

if TYPE_CHECKING:
    from pathlib import Path

    from hraftd.simulator.whole.users.user import User

# These edits break the rules of static typing on purpose.
# mypy: disable-error-code="assignment, override"


_Prices = dict[str, Decimal]


@dataclass
class _OtherType(Second):
    rooms: _Prices = field(default_factory=dict)


@dataclass
class _WiderType(Second):
    lines: list[str] | dict[str, str] = field(default_factory=list)


@dataclass
class _NarrowerType(Second):
    lines: list[Annotated[str, msgspec.Meta(max_length=3)]] = field(
        default_factory=list
    )


@dataclass
class _WithoutCommand(Second):
    sign = None


@dataclass
class _OtherName(Second):
    hraftd_name = "Another"


@dataclass
class _NewParameter(Second):
    @command
    def complain(self, line: str, reason: str) -> int:
        return self._add(f"{line} because {reason}")


class _SwappedMood(Enum):
    SAD = 1
    GLAD = 2


@dataclass
class _SwappedEntry(Entry):
    mood: _SwappedMood


@dataclass
class _OtherArgument(Second):
    @command
    def sign(self, line: str, entry: _SwappedEntry | None = None) -> int:
        return Guestbook.sign(self, line, entry)


@dataclass
class _OtherCode(Second):
    def _add(self, line: str) -> int:
        self.rooms[line] = "attic"
        self.lines.append(line)
        return len(self.lines) - 1


_EDITS: tuple[type[Guestbook], ...] = (
    *(_OtherType, _WiderType, _NarrowerType, _WithoutCommand, _OtherName),
    *(_NewParameter, _OtherArgument),
)

_ADVICE = re.compile(r"hraftd_accept_changes = (.+\]) in")


def try_edits(user: User, path: Path) -> None:
    """
    Check that the current version passes, and that no edit changes the data unnoticed.

    :param path: a backup, or the data directory of a stopped member.
    """
    try:
        book = _load(VERSIONS[user.cluster.class_version], path)
    except ValueError:
        # It has no object yet.
        return
    _check(user, book)
    # A member leaves it to the others to notice what its latest calls now do.
    edits = _EDITS if is_dir(path) else (*_EDITS, _OtherCode)
    for edited in user.rng.sample(edits, 3):
        try:
            _check(user, _load(edited, path))
        except UserWarning:
            continue
        except AssertionError as error:
            user.count(Situation.REFUSED_EDIT)
            _follow_advice(user, edited, path, str(error))
        else:
            if edited is _OtherName or (edited is _WithoutCommand and book.entries):
                _fail(user, f"check_upgrade passes {edited.__name__}")


def _load(cls: type[Guestbook], path: Path) -> Guestbook:
    # Only a warning can reveal what edited code does to the calls that no check covers.
    action: Literal["error", "ignore"] = "error" if cls is _OtherCode else "ignore"
    with warnings.catch_warnings():
        warnings.filterwarnings(action, "the code of .* was changed")
        return check_upgrade(cls, path)


def _follow_advice(user: User, edited: type, path: Path, refusal: str) -> None:
    """Check that a change which is declared as advised is not refused again."""
    if (advice := _ADVICE.search(refusal)) is None:
        return
    switch: dict[str, Any] = {"hraftd_accept_changes": json.loads(advice[1])}
    try:
        _load(type("Accepted", (edited,), switch), path)
    except AssertionError as error:
        again = _ADVICE.search(str(error))
        entries = json.loads(again[1]) if again else []
        if len(set(entries)) < len(entries):
            _fail(user, f"a declared change is refused: {error}")


def _check(user: User, book: Guestbook) -> None:
    if details := inconsistency(book):
        _fail(user, f"check_upgrade passes {type(book).__name__}, but {details}")


def _fail(user: User, details: str) -> None:
    user.verdict.fail(Promise.EDITS, details)
