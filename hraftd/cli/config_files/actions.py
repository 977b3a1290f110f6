"""Implements the ``hraftd import`` and ``hraftd export`` commands."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from hraftd.cli.exit_codes import (
    CONDITION_FAILED,
    DONE,
    FAILED,
    UNAVAILABLE,
    USAGE,
    CommandError,
)
from hraftd.client import Compacted, Refused
from hraftd.gateway.limits import Limits

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterable

    from hraftd.cli.config_files.changes import Plan
    from hraftd.cli.output import Screen
    from hraftd.client import Client

#: How many times an import is attempted if other clients keep changing its keys.
ATTEMPTS = 5


def prepare_import(options: Namespace, screen: Screen) -> None:
    """Read the file into ``options.settings`` before contacting any node."""
    from hraftd.cli.config_files.reading import location, read_settings
    from hraftd.cli.config_files.tree import quoted

    if options.prune and not options.prefix:
        raise CommandError(USAGE, "--prune requires a non-empty --prefix")
    added_prefix = "" if options.full_keys else options.prefix
    options.settings = read_settings(
        options.file, options.format, added_prefix, options.document
    )
    for key, setting in options.settings.items():
        if not key.startswith(options.prefix):
            raise CommandError(
                FAILED,
                f"{location(options.file, setting.line)}: {quoted(key)} "
                f"does not begin with {options.prefix!r}, as --full-keys requires",
            )
        if setting.warning is not None:
            where = location(options.file, setting.line)
            screen.error(f"hraftd import: warning: {where}: {setting.warning}")
    if options.prune and not options.settings:
        raise CommandError(
            FAILED,
            f"{location(options.file)} contains no keys, so --prune would delete "
            f"everything under {options.prefix!r}; use hraftd delete --prefix if that "
            "is intended",
        )


async def import_keys(client: Client, options: Namespace, screen: Screen) -> int:
    """Apply the file in one transaction, or show a diff for ``--dry-run``."""
    from hraftd.cli.config_files import report
    from hraftd.cli.config_files.reading import location
    from hraftd.cli.config_files.tree import InvalidFile

    try:
        plan, index = await _apply(client, options)
    except InvalidFile as error:
        raise CommandError(FAILED, f"{location(options.file)}: {error}") from None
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
    if options.json:
        report.print_json(plan, index, screen)
    elif options.dry_run:
        report.print_diff(plan, screen)
    else:
        report.print_changes(plan, index, screen)
    return DONE


async def _apply(client: Client, options: Namespace) -> tuple[Plan, int | None]:
    """Import the keys; return the plan and the log index of the write, if any."""
    from hraftd.cli.config_files.changes import make_plan

    values = {key: setting.value for key, setting in options.settings.items()}
    for _ in range(ATTEMPTS):
        plan = await make_plan(
            client, values, options.prefix if options.prune else None
        )
        if not options.full_keys:
            _refuse_doubled_prefix(plan, options)
        if options.dry_run or not plan.changes:
            return plan, None
        result = await client.transact(plan.conditions, plan.operations)
        if result.succeeded:
            return plan, result.index
    raise CommandError(
        CONDITION_FAILED,
        "nothing was imported: another client keeps changing these keys",
    )


def _refuse_doubled_prefix(plan: Plan, options: Namespace) -> None:
    """
    Raise :exc:`InvalidFile` if the file's keys seem to have the prefix already.

    Without ``--full-keys`` the prefix is added again, and ``--prune`` would then delete
    the original keys. Nothing is raised unless the plan deletes such a key.
    """
    from hraftd.cli.config_files.tree import InvalidFile, quoted

    prefix = options.prefix
    doubled = 2 * options.prefix
    has_full_keys = all(key.startswith(doubled) for key in options.settings)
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
    from hraftd.cli.config_files.reading import location
    from hraftd.cli.config_files.tree import quoted

    limits = Limits()
    for key in keys:
        setting = options.settings[key]
        for what, text, limit in (
            ("the key", key, limits.max_key_bytes),
            ("the value of", setting.value, limits.max_value_bytes),
        ):
            if len(text.encode()) > limit:
                where = location(options.file, setting.line)
                return f"{where}: {what} {quoted(key)} exceeds {limit:,} bytes"
    return None


async def export_keys(client: Client, options: Namespace, screen: Screen) -> int:
    """Print a consistent view of the keys under a prefix as one JSON object."""
    prefix = options.prefix
    items = client.items(prefix, level="linearizable")
    try:
        values = {item.key: item.value async for item in items}
    except Compacted as error:
        raise CommandError(UNAVAILABLE, str(error)) from None
    if prefix and not values:
        screen.error(f"hraftd export: warning: no keys found with prefix {prefix!r}")
    document = {key.removeprefix(prefix): values[key] for key in sorted(values)}
    if options.json:
        screen.json(document)
        return DONE
    text = json.dumps(document, indent=2, ensure_ascii=False)
    if screen.is_terminal and not text.replace("\n", "").isprintable():
        # Use JSON's own escapes for characters that could move the cursor.
        text = json.dumps(document, indent=2)
    screen.exact(f"{text}\n")
    return DONE
