"""What a prefix means to ``Client.delete_prefix``, and every command but ``list``."""

from __future__ import annotations

#: A prefix that ends in one of these already stops at a boundary between names.
SEPARATORS = "/:._-|\\"


def complete_prefix(typed: str, *, is_literal: bool) -> str:
    """
    Return the prefix that is meant: ``app`` is ``app/``, and never covers ``apple``.

    :param is_literal: whether the user has asked for the prefix as it is.
    """
    is_complete = is_literal or not typed or typed[-1] in SEPARATORS
    return typed if is_complete else f"{typed}/"
