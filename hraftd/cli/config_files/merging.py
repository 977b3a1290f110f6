"""Merges the files of one import, and leaves out the keys that it must not touch."""

from __future__ import annotations

from bisect import bisect_left
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.cli.config_files.reading import location, read_settings
from hraftd.cli.config_files.tree import quoted
from hraftd.cli.exit_codes import FAILED, USAGE, CommandError
from hraftd.cli.output import count_keys
from hraftd.common.prefixes import complete_prefix

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Collection

    from hraftd.cli.config_files.flattening import Setting
    from hraftd.cli.output import Screen


@frozen
class Source:
    """A setting, and the file that it comes from."""

    file: str
    setting: Setting

    @property
    def location(self) -> str:
        return location(self.file, self.setting.line)


def is_excluded(key: str, options: Namespace) -> bool:
    """
    Return whether ``--exclude`` covers a key.

    It may be written with or without the import's prefix. If only one of those counted,
    the other would silently protect nothing.
    """
    return any(
        _covers(typed, name, is_literal=options.literal)
        for typed in options.exclude
        for name in (key, key.removeprefix(options.prefix))
    )


def _covers(typed: str, name: str, *, is_literal: bool) -> bool:
    """Return whether a text or a pattern matches a name, or a prefix of the name."""
    prefix = complete_prefix(typed, is_literal=is_literal)
    matches_text = name == typed or name.startswith(prefix)
    return matches_text or fnmatchcase(name, typed) or fnmatchcase(name, f"{prefix}*")


def merge_files(options: Namespace, screen: Screen) -> dict[str, Source]:
    """Return the settings by their full keys, or raise :exc:`CommandError`."""
    if options.document is not None and len(options.files) > 1:
        raise CommandError(USAGE, "--document works only with a single file")
    merged: dict[str, Source] = {}
    for file in options.files:
        settings = _read_file(file, options, screen)
        later = [key for key, setting in settings.items() if not setting.is_dumped]
        for key in _overridden(merged, later):
            del merged[key]
        for key, setting in settings.items():
            source = Source(file, setting)
            if not key.startswith(options.prefix):
                raise CommandError(
                    FAILED,
                    f"{source.location}: {quoted(key)} does not begin with "
                    f"{options.prefix!r}, as --full-keys requires",
                )
            if not is_excluded(key, options):
                merged[key] = source
    if not (merged or options.allow_empty):
        raise CommandError(
            FAILED, "--exclude leaves no keys (--allow-empty accepts that)"
        )
    return merged


def _overridden(earlier: Collection[str], later: Collection[str]) -> set[str]:
    """Return the earlier keys where a value replaces a section, or vice versa."""
    sorted_earlier = sorted(earlier)
    sorted_later = sorted(later)
    in_sections = {each for key in later for each in _section(key, sorted_earlier)}
    return in_sections | {key for key in earlier if _section(key, sorted_later)}


def _section(name: str, keys: list[str]) -> list[str]:
    """Return the sorted keys under a name."""
    # The digit 0 is the character after the slash.
    return keys[bisect_left(keys, f"{name}/") : bisect_left(keys, f"{name}0")]


def _read_file(file: str, options: Namespace, screen: Screen) -> dict[str, Setting]:
    added_prefix = "" if options.full_keys else options.prefix
    found = read_settings(file, options.format, added_prefix, options.document)
    settings = {key: setting for key, setting in found.items() if not setting.expires}
    if leased := len(found) - len(settings):
        screen.error(f"hraftd import: left out {count_keys(leased)} with a lease")
    if not (settings or options.allow_empty):
        raise CommandError(
            FAILED, f"{location(file)} contains no keys (--allow-empty accepts that)"
        )
    return settings
