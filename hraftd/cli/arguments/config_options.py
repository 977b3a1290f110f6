"""The options of ``import`` and ``export``."""

from __future__ import annotations

from argparse import ArgumentTypeError
from typing import TYPE_CHECKING

from hraftd.cli.arguments.option_values import text

if TYPE_CHECKING:
    from argparse import ArgumentParser

FORMATS = ("json", "toml", "yaml", "env", "properties")


def _document(typed: str) -> int:
    if not typed.isdecimal() or int(typed) < 1:
        raise ArgumentTypeError(f"expected a number from 1 up, not {typed!r}")
    return int(typed)


def add_export_options(parser: ArgumentParser) -> None:
    parser.add_argument(
        "prefix",
        type=text,
        metavar="PREFIX",
        help="export the keys under this prefix, with the prefix removed; app means "
        "app/, and '' means all keys",
    )
    parser.add_argument(
        "--allow-empty", action="store_true", help="accept a prefix that has no keys"
    )


def add_import_options(parser: ArgumentParser) -> None:
    parser.add_argument(
        "files",
        nargs="+",
        metavar="FILE",
        help="a JSON, TOML, YAML, .env or .properties file, or the output of consul kv "
        "export or etcdctl get -w json; - reads standard input. Later files win",
    )
    parser.add_argument(
        "--prefix",
        type=text,
        default="",
        metavar="PREFIX",
        help="prefix to add to each key in the file; app means app/",
    )
    parser.add_argument(
        "--full-keys",
        action="store_true",
        help="the keys in the file already begin with the prefix, as in an export "
        "from Consul or etcd; do not add it again",
    )
    parser.add_argument(
        "--prune",
        action="store_true",
        help="delete the permanent keys under the prefix that are not in the files",
    )
    parser.add_argument(
        "--yes",
        action="store_true",
        help="do not ask before --prune deletes most of the keys",
    )
    parser.add_argument(
        "--exclude",
        type=text,
        action="append",
        default=[],
        metavar="KEYS",
        help="neither import nor prune this key, this prefix, or a pattern such as "
        "'*/password'; may be repeated",
    )
    parser.add_argument(
        "--allow-empty", action="store_true", help="accept a file that has no keys"
    )
    parser.add_argument(
        "--dry-run", action="store_true", help="only show what would change"
    )
    parser.add_argument(
        "--check",
        action="store_true",
        help="like --dry-run, but exit with status 6 if anything would change",
    )
    parser.add_argument(
        "--show-values",
        action="store_true",
        help="show values in a dry run even if the output is not a terminal",
    )
    parser.add_argument(
        "--format", choices=FORMATS, help="file format [detected from the file name]"
    )
    parser.add_argument(
        "--document",
        type=_document,
        metavar="N",
        help="which document of a YAML or .properties file to import; the first is 1",
    )
