"""The options of ``import`` and ``export``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.cli.option_values import text

if TYPE_CHECKING:
    from argparse import ArgumentParser

FORMATS = ("json", "toml", "yaml", "env")


def _prefix(typed: str) -> str:
    """Read a prefix. ``app`` means ``app/``, so that it never covers ``apple/``."""
    return f"{text(typed)}/" if typed[-1:].isalnum() else text(typed)


def add_export_options(parser: ArgumentParser) -> None:
    parser.add_argument(
        "prefix",
        type=_prefix,
        metavar="PREFIX",
        help="the keys to write, without this prefix; app means app/, and '' all keys",
    )


def add_import_options(parser: ArgumentParser) -> None:
    parser.add_argument(
        "file",
        metavar="FILE",
        help="a JSON, TOML, YAML or .env file, or the output of consul kv export or "
        "etcdctl get -w json; - reads the standard input",
    )
    parser.add_argument(
        "--prefix",
        type=_prefix,
        default="",
        metavar="PREFIX",
        help="put this before each key of the file; app means app/",
    )
    parser.add_argument(
        "--prune",
        action="store_true",
        help="delete the keys with the prefix that are not in the file",
    )
    parser.add_argument(
        "--dry-run", action="store_true", help="show a diff, and change nothing"
    )
    parser.add_argument(
        "--format", choices=FORMATS, help="the format of the file [from its name]"
    )
