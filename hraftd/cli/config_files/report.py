"""Prints what an import has changed, or would change."""

from __future__ import annotations

from difflib import unified_diff
from itertools import islice
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.cli.config_files.changes import Change, Plan
    from hraftd.cli.output import Screen


def print_json(plan: Plan, index: int | None, screen: Screen) -> None:
    screen.json({"index": index, **_keys_by_kind(plan), "overrides": plan.overrides})


def print_keys(plan: Plan, outcome: str, screen: Screen) -> None:
    """Print the changed keys, but not their values, which may be secrets."""
    screen.lines(f"{it.kind:<7} {it.key}{_ttl_note(it)}" for it in plan.changes)
    _print_summary(plan, outcome, screen)


def print_diff(plan: Plan, screen: Screen) -> None:
    screen.lines(line for change in plan.changes for line in _diff(change))
    _print_summary(plan, "dry run", screen)


def _print_summary(plan: Plan, outcome: str, screen: Screen) -> None:
    screen.lines(f"kept    {key} (an override with a TTL)" for key in plan.overrides)
    screen.line(f"{outcome}: {_counts(plan)}")


def _ttl_note(change: Change) -> str:
    return " (loses its TTL)" if change.old and change.old.ttl is not None else ""


def _keys_by_kind(plan: Plan) -> dict[str, list[str]]:
    return {
        kind: [change.key for change in plan.changes if change.kind == kind]
        for kind in ("added", "changed", "deleted")
    }


def _counts(plan: Plan) -> str:
    counts = [f"{len(keys)} {kind}" for kind, keys in _keys_by_kind(plan).items()]
    counts.append(f"{plan.unchanged} unchanged")
    if plan.overrides:
        counts.append(f"{len(plan.overrides)} kept")
    return ", ".join(counts)


def _diff(change: Change) -> Iterator[str]:
    old = None if change.old is None else change.old.value
    new = change.new
    if old is not None and new is not None and "\n" in old and "\n" in new:
        yield f"~ {change.key}{_ttl_note(change)}"
        lines = unified_diff(old.split("\n"), new.split("\n"), lineterm="")
        # The first two lines would name files.
        yield from (f"    {line}" for line in islice(lines, 2, None))
        return
    if old is not None:
        yield f"- {change.key} = {old}{_ttl_note(change)}"
    if new is not None:
        yield f"+ {change.key} = {new}"
