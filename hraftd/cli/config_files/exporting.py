"""
``hraftd export``: prints the settings under a prefix as one JSON object.

It prints each page as it arrives. After an error the object is never closed, so no
parser mistakes a part of the keys for all of them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.cli.config_files.stored import is_setting
from hraftd.cli.exit_codes import CONDITION_FAILED, DONE, UNAVAILABLE, CommandError
from hraftd.cli.output import count_keys
from hraftd.client import Compacted
from hraftd.client.responses import pages

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import AsyncGenerator

    from hraftd.cli.output import Screen
    from hraftd.client import Client


async def _settings(
    client: Client, options: Namespace
) -> AsyncGenerator[tuple[dict[str, str], int]]:
    """Yield each page of the settings, and how many other keys it has left out."""
    if options.at is not None:
        yield await client.values_at(options.prefix, options.at), 0
        return
    async for page in pages(client._page_reader(options.prefix, "linearizable").read):
        values = {it.key: it.value for it in page.items if is_setting(it)}
        yield values, len(page.items) - len(values)


async def export_keys(client: Client, options: Namespace, screen: Screen) -> int:
    """Print one state of the settings, in the order of their keys."""
    prefix = options.prefix
    start, separator, end = (
        ("{", ", ", "}") if options.json else ("{\n  ", ",\n  ", "\n}")
    )
    exported = left_out = 0
    try:
        async for values, others in _settings(client, options):
            members = [
                f"{screen.as_json(key.removeprefix(prefix))}: {screen.as_json(value)}"
                for key, value in values.items()
            ]
            if members:
                screen.exact(
                    (separator if exported else start) + separator.join(members)
                )
            exported += len(members)
            left_out += others
    except Compacted as error:
        raise CommandError(UNAVAILABLE, str(error)) from None
    if exported or options.allow_empty:
        # On a terminal, the note below would otherwise land inside the object.
        screen.exact(f"{end}\n" if exported else "{}\n")
    if left_out:
        screen.error(
            f"hraftd export: left out {count_keys(left_out)} with a TTL, a lease or a "
            "lock"
        )
    if not (exported or options.allow_empty):
        raise CommandError(
            CONDITION_FAILED,
            f"there are no keys with the prefix {prefix!r} (--allow-empty accepts "
            "that)",
        )
    return DONE
