"""The commands ``history`` and ``undo``."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

from attrs import asdict

from hraftd.cli.client.changes import recent_history
from hraftd.cli.exit_codes import CONDITION_FAILED, DONE, FAILED, USAGE, CommandError
from hraftd.cli.output import count_keys
from hraftd.client import PreconditionFailed, Refused
from hraftd.client.history import is_key
from hraftd.common.prefixes import complete_prefix

if TYPE_CHECKING:
    from argparse import Namespace
    from datetime import datetime

    from hraftd.cli.output import Screen
    from hraftd.client import Change, Client

#: Stands for a key that does not exist, or has no permanent value.
_ABSENT = "(none)"


async def history(client: Client, options: Namespace, screen: Screen) -> int:
    """Print the changes of some keys, or change what is kept of them."""
    is_change = options.keep or options.drop or options.erase
    if (is_change or options.kept) and (options.since or options.after is not None):
        raise CommandError(USAGE, "--since and --after only select changes to show")
    if options.kept:
        return await _print_kept(client, options, screen)
    if options.prefix is None:
        raise CommandError(USAGE, "a PREFIX is required; use '' for all keys")
    prefix = complete_prefix(options.prefix, is_literal=options.literal)
    if is_change:
        options.is_write = True
        return await _change(client, prefix, options, screen)
    try:
        kept = await client.kept_prefixes(level=options.level)
    except Refused:
        # The node is too old for the route, or will refuse the next request too.
        kept = ()
    typed = options.prefix
    is_literal = options.literal
    # Keeping ``mode/`` does not keep the key ``mode``.
    is_outside = typed != prefix and not typed.startswith(kept)
    if is_outside and await is_key(client, typed, options.level):
        prefix = typed
        is_literal = True
    if prefix.startswith(kept) and not options.recent:
        subject = f"{prefix!r} is " if is_outside else ""
        return await _print_lasting(client, options, screen, subject)
    advice = (
        "leave out --recent"
        if options.recent
        else _advice(prefix, kept, is_literal=is_literal)
    )
    if options.since:
        raise CommandError(FAILED, f"only the lasting history has times; {advice}")
    was_key = await recent_history(client, options, screen)
    if not options.recent:
        if was_key and is_outside:
            # The key may have been deleted since.
            advice = _advice(typed, kept, is_literal=True)
        screen.error(f"hraftd history: these changes are only in memory; {advice}")
    return DONE


def _advice(prefix: str, kept: tuple[str, ...], *, is_literal: bool) -> str:
    """Say how to get a lasting history for a prefix that has none."""
    if inside := [it for it in kept if it.startswith(prefix)]:
        return f"the lasting history has only {', '.join(map(repr, inside))}"
    is_keepable = not ("etcd/".startswith(prefix) or prefix.startswith("etcd/"))
    name = shlex.quote(prefix) if is_keepable else "PREFIX"
    literal = " --literal" if is_literal else ""
    return f"to keep them from now on, run: hraftd history {name} --keep{literal}"


async def _print_kept(client: Client, options: Namespace, screen: Screen) -> int:
    kept = await client.kept_prefixes(level=options.level)
    prefixes = [it for it in kept if it.startswith(options.prefix or "")]
    if options.json:
        screen.json(*({"prefix": prefix} for prefix in prefixes))
    else:
        screen.lines(prefixes)
    return DONE


async def _change(
    client: Client, prefix: str, options: Namespace, screen: Screen
) -> int:
    """Carry out ``--keep``, ``--drop`` or ``--erase``."""
    typed = options.prefix
    if options.drop:
        if prefix not in await client.kept_prefixes(level="linearizable"):
            message = f"{prefix!r} is not a kept prefix; --kept lists them"
            raise CommandError(CONDITION_FAILED, message)
        index = await client.drop_history(prefix, literal=True)
        outcome = f"{prefix!r} is no longer a kept prefix"
    elif options.keep:
        if typed != prefix and await client.get(typed, level="linearizable"):
            raise CommandError(
                FAILED,
                f"{typed!r} is a key, and is not under {prefix!r}; add --literal to "
                f"keep every key that begins with {typed!r}, or write {prefix!r}",
            )
        index = await client.keep_history(prefix, literal=True)
        outcome = f"the history of {prefix!r} is kept"
    else:
        index = await client.erase_history(typed, literal=options.literal)
        outcome = "earlier values are erased on every node; current values are not"
    if options.json:
        screen.json({"index": index})
    else:
        screen.line(f"done, index {index}: {outcome}")
    return DONE


async def _print_lasting(
    client: Client, options: Namespace, screen: Screen, subject: str
) -> int:
    """Print the changes; ``subject`` names the keys, if not all that were asked for."""
    found = await client.history(
        options.prefix,
        literal=options.literal,
        after=options.after,
        since=options.since,
        level=options.level,
    )
    if options.json:
        screen.json(*map(_json_fields, found.changes))
    else:
        screen.lines(
            f"{it.write}  {_local(it.time)}  {it.user or it.address or '-'}  {it.key}  "
            f"{_old(it)} -> {_new(it)}"
            for it in found.changes
        )
    time = found.complete_after_time
    screen.error(
        f"hraftd history: {subject}complete from index {found.complete_after + 1}"
        + (f" ({_local(time)})" if time else "")
    )
    return DONE


def _local(time: datetime | None) -> str:
    return "-" if time is None else f"{time.astimezone():%Y-%m-%d %H:%M}"


def _old(change: Change) -> str:
    return _ABSENT if change.old_value is None else change.old_value


def _new(change: Change) -> str:
    if change.value is None:
        return _ABSENT
    return f"{change.value} (temporary)" if change.temporary else change.value


def _json_fields(change: Change) -> dict[str, object]:
    """Return the fields of a recent change, followed by those of a lasting one."""
    return {
        "event": "delete" if change.value is None else "set",
        "key": change.key,
        "value": change.value,
        **asdict(change),
        "time": change.time and change.time.isoformat().replace("+00:00", "Z"),
    }


async def undo(client: Client, options: Namespace, screen: Screen) -> int:
    """Revert one write, and print what that does to each key."""
    try:
        undone = await client.undo(options.write, dry_run=options.dry_run)
    except PreconditionFailed as error:
        raise CommandError(CONDITION_FAILED, str(error)) from error
    if options.json:
        changes = [*map(_json_fields, undone.changes)]
        screen.json({"index": undone.index, "changes": changes})
        return DONE
    screen.lines(f"{it.key}  {_new(it)} -> {_old(it)}" for it in undone.changes)
    keys = count_keys(len(undone.changes))
    if undone.index is None:
        screen.line(f"dry run: {keys} would be reverted")
    else:
        screen.line(f"done, index {undone.index}: {keys} reverted")
    return DONE
