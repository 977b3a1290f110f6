"""Escapes the characters that a terminal or a log would not show as text."""

from __future__ import annotations


def printable(text: str, keep: str = "") -> str:
    """
    Return the text with every unprintable character escaped.

    :param keep: characters to leave unescaped.
    """
    if text.isprintable():
        return text
    return "".join(
        character
        if character.isprintable() or character in keep
        else character.encode("unicode_escape").decode("ascii")
        for character in text
    )
