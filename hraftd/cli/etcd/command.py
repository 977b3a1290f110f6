"""The entry point of ``hraftd-etcd``. It behaves the same under any name."""

from __future__ import annotations

import os
import sys
from textwrap import fill

from hraftd import __version__
from hraftd.cli.closed_pipe import exit_quietly
from hraftd.cli.etcd import flags
from hraftd.cli.etcd.flags import FlagError
from hraftd.cli.etcd.sources import complete, parse_command_line
from hraftd.cli.exit_codes import USAGE
from hraftd.cli.unix import die_on_ctrl_c, stop_ignoring_ctrl_c
from hraftd.common.etcd_version import DEFAULT_ETCD_VERSION
from hraftd.common.printable import printable
from hraftd.common.redaction import redact_setting


def main() -> None:
    """Run a node until it is stopped, or print the help, the version or an error."""
    # As in hraftd.__main__: the import is slow, and a node does not need pyOpenSSL.
    sys.modules.setdefault("OpenSSL", None)  # type: ignore[arg-type]
    # etcd stops on SIGINT however it was started, and scripts rely on that.
    stop_ignoring_ctrl_c()
    given: dict[str, str] = {}
    with exit_quietly(), die_on_ctrl_c():
        try:
            given = parse_command_line(sys.argv[1:])
            if "true" in (given.get("help"), given.get("h")):
                sys.stdout.write(_help())
            elif given.get("version") == "true":
                sys.stdout.write(_version(given))
            else:
                given = complete(given, os.environ)
                _run(given)
        except FlagError as error:
            text = f"hraftd-etcd: {printable(redact_setting(str(error)))}"
            sys.stderr.write(f"{_in_log_format(text, given)}\n")
            sys.exit(USAGE)


def _in_log_format(refusal: str, given: dict[str, str]) -> str:
    """Format a refusal for the log, whose format may not have been parsed yet."""
    from hraftd.cli.node.options import asks_for_json
    from hraftd.node.logs.log_lines import refusal_as_json

    chosen = given.get("log-format") or os.environ.get("ETCD_LOG_FORMAT")
    is_json = chosen == "json" if chosen else asks_for_json(sys.argv[1:])
    return refusal_as_json(refusal) if is_json else refusal


def _help() -> str:
    """List the usable flags, each on its own line, where scripts look for them."""
    summary = (
        "Runs a node of hraftd with the flags of etcd 3.5, or with its ETCD_* "
        "variables. The flags that are not listed here are refused."
    )
    lines = ["Usage: hraftd-etcd [flags]", "", fill(summary)]
    ignored = *flags.IGNORED, *flags.UNSUPPORTED
    for title, names in (("Honoured", flags.HONOURED), ("Ignored", ignored)):
        lines += ["", f"{title}:", *(f"  --{name}" for name in names)]
    return "\n".join([*lines, ""])


def _version(given: dict[str, str]) -> str:
    reported = given.get("etcd-version") or os.environ.get("ETCD_ETCD_VERSION")
    version = printable(reported or DEFAULT_ETCD_VERSION)
    return f"etcd Version: {version}\nhraftd Version: {__version__}\n"


def _run(given: dict[str, str]) -> None:
    from hraftd.cli.etcd.translation import EtcdOptions
    from hraftd.cli.etcd.tuning import log_targets_of
    from hraftd.cli.node.foreground import run_node

    options = EtcdOptions(given)
    options.log_targets = log_targets_of(given)
    run_node([], lambda: options)
