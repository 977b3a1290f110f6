"""The commands that print changes: ``watch`` without a program, and recent history."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.cli.exit_codes import DONE
from hraftd.cli.output import json_fields
from hraftd.client import Compacted
from hraftd.common.prefixes import complete_prefix

if TYPE_CHECKING:
    from argparse import Namespace

    from hraftd.cli.output import Screen
    from hraftd.client import Client, Event
    from hraftd.client.watching import Watch


class Selection:
    """Selects the key that was typed, and the keys under it, from a watch."""

    def __init__(self, name: str, options: Namespace, screen: Screen) -> None:
        """:param name: the name of the command, for its message."""
        self._name = name
        self._screen = screen
        self._typed: str = options.prefix
        self._prefix = complete_prefix(options.prefix, is_literal=options.literal)
        self._has_skipped = False

    def includes(self, event: Event) -> bool:
        """Return whether an event counts, and report the first that does not."""
        key = event.key
        if event.kind == "resync" or key == self._typed or key.startswith(self._prefix):
            return True
        if not self._has_skipped:
            self._has_skipped = True
            self._screen.error(
                f"hraftd {self._name}: skipping keys such as {key!r}, which are not "
                f"under {self._prefix!r}; add --literal to include them"
            )
        return False


def _print(event: Event, options: Namespace, screen: Screen) -> None:
    if options.json:
        fields = json_fields(event)
        screen.json({"event": fields.pop("kind"), **fields})
    else:
        value = "" if event.value is None else f" = {event.value}"
        screen.lines([f"{event.index}  {event.kind:<6}  {event.key}{value}"])


async def watch(client: Client, options: Namespace, screen: Screen) -> int:
    """Print changes to keys as they happen, until Ctrl-C is pressed."""
    selection = Selection("watch", options, screen)
    # A watch waits for nodes that are down, so first check that one is reachable.
    await client.status()
    async with client.watch(options.prefix, after=options.after) as changes:
        async for event in changes:
            if selection.includes(event):
                _print(event, options, screen)
    return DONE


async def recent_history(client: Client, options: Namespace, screen: Screen) -> bool:
    """
    Print the changes that the nodes still have in memory, up to the present.

    :return: whether the prefix itself is one of the changed keys.
    """
    is_key = False
    selection = Selection("history", options, screen)
    end = (await client.list(options.prefix, limit=1, level=options.level)).index
    changes = await _oldest_watch(client, options, end)
    async with changes:
        start = (changes.index or 0) + 1
        changes.expect(end)
        while (changes.index or 0) < end:
            await changes.advance()
            while (event := changes.take()) is not None:
                if event.index <= end and selection.includes(event):
                    _print(event, options, screen)
                    is_key |= event.key == options.prefix
    screen.error(f"hraftd history: complete from index {start}")
    return is_key


async def _oldest_watch(client: Client, options: Namespace, end: int) -> Watch:
    """Open a watch at ``--after`` or, if no node has that, as early as possible."""
    after = min(options.after or 0, end)
    # While others write, the oldest changes are gone by the time that they are asked
    # for, so each further attempt gives up more of them.
    margin = 0
    while True:
        changes = client.watch(
            options.prefix, after=after, reconnect_timeout=options.timeout
        )
        try:
            return await changes.__aenter__()
        except Compacted as error:
            await changes.close()
            if error.first is None or after == end:
                raise
            after = min(max(error.first - 1, after) + margin, end)
            margin = 4 * margin or 16
