"""Deletes a prefix without harming its neighbours: ``user/1`` spares ``user/10``."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from hraftd.client.errors import CONFLICT, Refused

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from hraftd.client.responses import Page


class CoversNeighbours(Refused):
    """A prefix covers a key that its complete form does not."""

    def __init__(self, typed: str, complete: str, key: str) -> None:
        #: The message, up to the way of asking for a literal prefix.
        self.problem = (
            f"nothing was deleted: {typed!r} also covers keys such as {key!r}; write "
            f"{complete!r} to keep those"
        )
        text = f"{self.problem}, or pass literal=True to delete them too"
        super().__init__(text, CONFLICT)


async def check_no_neighbours(
    typed: str, complete: str, first_after: Callable[[str | None], Awaitable[Page]]
) -> None:
    """
    Raise :exc:`CoversNeighbours` if a key begins with ``typed`` but not ``complete``.

    :param first_after: lists the first key that begins with ``typed``, after a key.
    """
    # Such keys sort before or after all that have the complete prefix.
    for after in (None, complete + chr(sys.maxunicode)):
        for item in (await first_after(after)).items:
            if not item.key.startswith(complete):
                raise CoversNeighbours(typed, complete, item.key)
