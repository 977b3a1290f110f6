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


def add_import_options(parser: ArgumentParser) -> None:
    parser.add_argument(
        "file",
        metavar="FILE",
        help="a JSON, TOML, YAML, .env or .properties file, or the output of consul kv "
        "export or etcdctl get -w json; - reads standard input",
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
        help="delete keys under the prefix that are not in the file",
    )
    parser.add_argument(
        "--dry-run", action="store_true", help="show a diff without changing anything"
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
