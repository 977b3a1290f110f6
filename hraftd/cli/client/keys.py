"""The commands that work with keys: get, set, delete, ttl and list."""

from __future__ import annotations

import sys
from math import ceil, inf
from typing import TYPE_CHECKING

from attrs import asdict
from twisted.internet.task import deferLater

from hraftd.cli.exit_codes import CONDITION_FAILED, DONE, FAILED, USAGE, CommandError
from hraftd.cli.output import count_keys, json_fields
from hraftd.client import Unavailable
from hraftd.client.methods.deletion import CoversNeighbours
from hraftd.common.printable import printable
from hraftd.node.gateway.limits import Limits

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Sequence
    from typing import BinaryIO

    from hraftd.cli.output import Screen
    from hraftd.client import Client, Item, VersionedValue


#: The polling interval of ``get --wait``, in seconds.
_POLL_SECONDS = 0.2

#: The units in which a TTL is displayed, and their length in seconds.
_UNITS = {"d": 86_400, "h": 3600, "m": 60, "s": 1}


def prepare_set(options: Namespace, screen: Screen) -> None:
    """Read the value from standard input, if the command line asks for that."""
    is_piped = options.value == "-"
    options.value = read_value(options.value)
    # That is what a pipe delivers when the command before it fails.
    if is_piped and not (options.value or options.allow_empty):
        raise CommandError(
            FAILED,
            "nothing was changed: standard input is empty (--allow-empty accepts that)",
        )


def read_value(text: str, stdin: BinaryIO | None = None) -> str:
    """
    Return ``text``, or read the value from standard input if ``text`` is ``-``.

    :raises CommandError: if the input is closed, too large, or not UTF-8.
    """
    if text != "-":
        return text
    if stdin is None and sys.stdin is None:
        raise CommandError(USAGE, "cannot read the value: standard input is closed")
    limit = Limits().max_body_bytes
    data = (stdin or sys.stdin.buffer).read(limit + 1)
    if len(data) > limit:
        raise CommandError(
            FAILED, f"the value exceeds the maximum size of {limit} bytes"
        )
    try:
        return data.decode()
    except UnicodeDecodeError:
        # cmd.exe encodes piped text in the code page of its window.
        how = "run chcp 65001 first, or " if sys.platform == "win32" else ""
        raise CommandError(
            FAILED,
            f"the value is not valid UTF-8; {how}encode it, for example with base64",
        ) from None


async def get(client: Client, options: Namespace, screen: Screen) -> int:
    """Print the value of a key; raise :exc:`CommandError` if it does not exist."""
    if options.wait:
        found = await _wait_for_key(client, options)
    else:
        found = await client.get(options.key, level=options.level)
    if found is None:
        after = f" after {options.wait:g} s" if options.wait else ""
        raise CommandError(CONDITION_FAILED, f"key {options.key!r} not found{after}")
    if options.export:
        if found.ttl is not None:
            reason = f"key {options.key!r} has a TTL, which an import would remove"
            raise CommandError(FAILED, reason)
        screen.json({options.key: found.value})
    elif options.json:
        screen.json({"key": options.key, **asdict(found)})
    elif options.raw:
        screen.exact(found.value)
    elif screen.is_terminal:
        screen.exact(printable(found.value, keep="\n\t") + "\n")
    else:
        screen.exact(found.value + "\n")
    return DONE


async def _wait_for_key(client: Client, options: Namespace) -> VersionedValue | None:
    """
    Poll a key until it exists or the wait times out.

    This polls rather than watches, because polling needs no special handling for a
    cluster that is still starting, or for a node that is replaced during the wait.

    :raises Unavailable: if the cluster is still unavailable at the deadline.
    """
    clock = options.reactor
    end = clock.seconds() + options.wait
    while True:
        # Give the last read enough time to complete.
        timeout = min(options.timeout, max(end - clock.seconds(), 1.0))
        try:
            found = await client.get(options.key, level=options.level, timeout=timeout)
        except Unavailable:
            if clock.seconds() >= end:
                raise
        else:
            if found is not None or clock.seconds() >= end:
                return found
        await deferLater(clock, max(min(_POLL_SECONDS, end - clock.seconds()), 0))


async def set_key(client: Client, options: Namespace, screen: Screen) -> int:
    """Set a key, and print the index of the write."""
    index = await client.set(
        options.key,
        options.value,
        ttl=options.ttl,
        keep_ttl=options.keep_ttl,
        if_index=options.if_index,
        if_absent=options.if_absent,
    )
    _print_index(index, options, screen)
    return DONE


async def delete(client: Client, options: Namespace, screen: Screen) -> int:
    """
    Delete one key or, with ``--prefix``, all keys that start with the given prefix.

    :raises CommandError: if a single key is given and it does not exist.
    """
    if options.prefix:
        return await _delete_prefix(client, options, screen)
    if options.literal:
        raise CommandError(USAGE, "--literal requires --prefix")
    done = await client.delete(options.key, if_index=options.if_index)
    if options.json:
        screen.json({"index": done.index, "deleted": done.deleted})
    elif done.deleted:
        _print_index(done.index, options, screen)
    if not done.deleted:
        raise CommandError(CONDITION_FAILED, f"key {options.key!r} not found")
    return DONE


async def _delete_prefix(client: Client, options: Namespace, screen: Screen) -> int:
    try:
        done = await client.delete_prefix(options.key, literal=options.literal)
    except CoversNeighbours as error:
        text = f"{error.problem}, or add --literal to delete them too"
        raise CommandError(FAILED, text) from error
    if options.json:
        screen.json(asdict(done))
    else:
        screen.line(f"done, index {done.index}: {count_keys(done.deleted)} deleted")
    return DONE


async def ttl(client: Client, options: Namespace, screen: Screen) -> int:
    """Set a key's TTL if a new one is given, then print the key's TTL."""
    if options.time is None:
        found = await client.get(options.key, level=options.level)
        exists = found is not None
        seconds = found.ttl if found else None
    else:
        seconds = None if options.time == inf else options.time
        exists = await client.expire(options.key, seconds)
    if not exists:
        raise CommandError(CONDITION_FAILED, f"key {options.key!r} not found")
    if options.json:
        screen.json({"key": options.key, "ttl": seconds})
    else:
        screen.line(format_ttl(seconds))
    return DONE


def format_ttl(seconds: float | None) -> str:
    """Format a TTL, rounded up to whole seconds, such as ``1h30m`` or ``59m58s``."""
    if seconds is None:
        return "none"
    left = ceil(seconds)
    text = ""
    for unit, size in _UNITS.items():
        count, left = divmod(left, size)
        if count:
            text += f"{count}{unit}"
    return text or "0s"


def _print_index(index: int, options: Namespace, screen: Screen) -> None:
    if options.json:
        screen.json({"index": index})
    else:
        screen.line(f"done, index {index}")


async def list_keys(client: Client, options: Namespace, screen: Screen) -> int:
    """Print the keys that start with a prefix and that the user may read."""
    after = options.after
    left = options.limit
    has_ttl = options.ttl
    left_out = None
    reader = client._partial_reader(options.prefix, options.level)
    while True:
        page = await reader.read(after, left)
        if options.json:
            screen.json(*map(json_fields, page.items))
        elif options.null:
            screen.exact("".join(f"{item.key}\0" for item in page.items))
        elif options.keys:
            screen.lines(item.key for item in page.items)
        elif page.items:
            # Scripts rely on the columns, so the TTL column is added automatically only
            # on a terminal.
            any_ttl = any(item.ttl is not None for item in page.items)
            adds_ttl = screen.is_terminal and any_ttl and not has_ttl
            has_ttl = has_ttl or adds_ttl
            has_head = after == options.after or adds_ttl
            _show_items(page.items, screen, has_head=has_head, has_ttl=has_ttl)
        if left is not None:
            left -= len(page.items)
        left_out = page.left_out or left_out
        if not page.more or not page.items or left == 0:
            if left_out:
                screen.error(f"left out {left_out}")
            return DONE
        after = page.items[-1].key


def _show_items(
    items: Sequence[Item], screen: Screen, *, has_head: bool, has_ttl: bool
) -> None:
    rows: list[tuple[object, ...]]
    if has_ttl:
        columns = ["KEY", ">INDEX", ">TTL", "VALUE"]
        rows = [
            (item.key, item.index, format_ttl(item.ttl), item.value) for item in items
        ]
    else:
        columns = ["KEY", ">INDEX", "VALUE"]
        rows = [(item.key, item.index, item.value) for item in items]
    screen.table(columns, rows, has_head=has_head)
