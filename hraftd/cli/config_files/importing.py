"""``hraftd import``: makes the store match some files, in one transaction."""

from __future__ import annotations

import sys
from functools import partial
from threading import current_thread, main_thread
from typing import TYPE_CHECKING

from hraftd.cli.config_files import report
from hraftd.cli.config_files.changes import TooManyChanges, make_plan
from hraftd.cli.config_files.merging import is_excluded, merge_files
from hraftd.cli.config_files.reading import location
from hraftd.cli.config_files.tree import InvalidFile, quoted
from hraftd.cli.exit_codes import (
    CONDITION_FAILED,
    DIFFERENT,
    DONE,
    FAILED,
    USAGE,
    CommandError,
)
from hraftd.cli.unix import fatal_ctrl_c
from hraftd.client import Refused
from hraftd.node.gateway.limits import Limits

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterable

    from hraftd.cli.config_files.changes import Plan
    from hraftd.cli.output import Screen
    from hraftd.client import Client

#: How many times an import is attempted if other clients keep changing its keys.
ATTEMPTS = 5

#: ``--prune`` asks before it deletes most of at least this many keys.
SIZEABLE = 20


def prepare_import(options: Namespace, screen: Screen) -> None:
    """Read the files into ``options.settings`` before contacting any node."""
    if options.prune and not options.prefix:
        raise CommandError(USAGE, "--prune requires a non-empty --prefix")
    options.dry_run |= options.check
    options.settings = merge_files(options, screen)


async def import_keys(client: Client, options: Namespace, screen: Screen) -> int:
    """Apply the files or, for ``--dry-run`` and ``--check``, show the differences."""
    try:
        plan, index = await _apply(client, options, screen)
    except InvalidFile as error:
        is_different = options.check and isinstance(error, TooManyChanges)
        files = ", ".join(map(location, options.files))
        status = DIFFERENT if is_different else FAILED
        raise CommandError(status, f"{files}: {error}") from None
    except Refused as refusal:
        oversized = _find_oversized(options, options.settings)
        if oversized is None or refusal.status not in (400, 413, 414):
            raise
        raise CommandError(
            FAILED, f"{oversized}; the node responded: {refusal}"
        ) from refusal
    if options.dry_run:
        written = (change.key for change in plan.changes if change.new is not None)
        if oversized := _find_oversized(options, written):
            screen.error(f"hraftd import: warning: {oversized}")
        if _needs_consent(plan, options):
            screen.error(f"hraftd import: warning: {_describe_pruning(plan, options)}")
    if options.json:
        report.print_json(plan, index, screen)
    elif not options.dry_run:
        outcome = "nothing to do" if index is None else f"done, index {index}"
        report.print_keys(plan, outcome, screen)
    elif options.show_values or screen.is_terminal:
        report.print_diff(plan, screen)
    else:
        report.print_keys(plan, "dry run", screen)
    return DIFFERENT if options.check and (plan.changes or plan.overrides) else DONE


async def _apply(
    client: Client, options: Namespace, screen: Screen
) -> tuple[Plan, int | None]:
    """Import the keys; return the plan and the log index of the write, if any."""
    values = {key: source.setting.value for key, source in options.settings.items()}
    pruned = options.prefix if options.prune else None
    for _ in range(ATTEMPTS):
        plan = await make_plan(
            client, values, pruned, partial(is_excluded, options=options)
        )
        if not options.full_keys:
            _refuse_doubled_prefix(plan, options)
        if options.dry_run or not plan.changes:
            return plan, None
        if _needs_consent(plan, options):
            _ask(_describe_pruning(plan, options), options, screen)
        result = await client.transact(plan.conditions, plan.operations)
        if result.succeeded:
            return plan, result.index
    raise CommandError(
        CONDITION_FAILED,
        "nothing was imported: another client keeps changing these keys",
    )


def _needs_consent(plan: Plan, options: Namespace) -> bool:
    """Return whether so much would be deleted that a file may well be truncated."""
    is_drastic = plan.existing >= SIZEABLE and 2 * plan.deleted > plan.existing
    return is_drastic and not options.yes


def _describe_pruning(plan: Plan, options: Namespace) -> str:
    return (
        f"--prune would delete {plan.deleted:,} of the {plan.existing:,} keys under "
        f"{options.prefix!r}"
    )


def _ask(what: str, options: Namespace, screen: Screen) -> None:
    """Raise :exc:`CommandError` unless the user is there, and agrees."""
    has_terminal = sys.stdin is not None and sys.stdin.isatty()
    # The shell runs its commands in another thread, and keeps the terminal to itself.
    if "-" in options.files or not has_terminal or current_thread() != main_thread():
        raise CommandError(FAILED, f"{what}; if the files are complete, add --yes")
    with fatal_ctrl_c():
        if not screen.confirm(f"{what}. "):
            raise CommandError(FAILED, "nothing was changed")


def _refuse_doubled_prefix(plan: Plan, options: Namespace) -> None:
    """
    Raise :exc:`InvalidFile` if the file's keys seem to have the prefix already.

    Without ``--full-keys`` the prefix is added again, and ``--prune`` would then delete
    the original keys. Nothing is raised unless the plan deletes such a key.
    """
    prefix = options.prefix
    doubled = 2 * options.prefix
    is_doubled = [key.startswith(doubled) for key in options.settings]
    has_full_keys = any(is_doubled) and all(is_doubled)
    for key in (change.key for change in plan.changes if change.new is None):
        is_moved = prefix + key in options.settings
        if is_moved or (has_full_keys and not key.startswith(doubled)):
            raise InvalidFile(
                f"--prune would delete {quoted(key)} and import keys under "
                f"{quoted(doubled)}; add --full-keys if the keys in the file already "
                "begin with the prefix, or else delete that key first"
            )


def _find_oversized(options: Namespace, keys: Iterable[str]) -> str | None:
    """
    Describe the first key or value that exceeds a node's default size limits.

    A node may be configured with higher limits, so the result is used only as a
    warning, or to explain why the node rejected the import.
    """
    limits = Limits()
    for key in keys:
        source = options.settings[key]
        for what, text, limit in (
            ("the key", key, limits.max_key_bytes),
            ("the value of", source.setting.value, limits.max_value_bytes),
        ):
            if len(text.encode()) > limit:
                return (
                    f"{source.location}: {what} {quoted(key)} exceeds {limit:,} bytes"
                )
    return None
