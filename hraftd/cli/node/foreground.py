"""
Runs a node in the foreground, as the ``hraftd`` command does.

It starts ``twistd hraftd``, with these differences:

- There is no pid file, so that several nodes can run in one directory.
- ``twistd`` does not search for plugins. The search is slow, and Twisted complains if
  it cannot write its plugin cache, as in a read-only installation.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, cast

from twisted.application.service import ServiceMaker
from twisted.python.runtime import platformType
from twisted.scripts import twistd

from hraftd.cli.unix import is_init, reap_orphans

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.internet.base import ReactorBase

    from hraftd.cli.node.options import Options


def run_node(
    arguments: Sequence[str], new_options: Callable[[], Options] | None = None
) -> None:
    """
    Run a node until it is stopped, given the arguments that follow ``hraftd``.

    :param new_options: replaces the parser of those arguments.
    """
    # On Windows twistd has no option for a pid file.
    pid_file = [] if platformType == "win32" else ["--pidfile="]
    sys.argv[1:] = ["--nodaemon", *pid_file, "hraftd", *arguments]
    cast("Any", twistd).ServerOptions.subCommands = property(
        lambda options: _register_plugin(options, new_options)
    )
    if is_init():
        from twisted.internet import reactor

        # Health checks and other commands that are run in a container leave orphans.
        reactor.callWhenRunning(reap_orphans)
    twistd.run()


def _register_plugin(
    options: Any, new_options: Callable[[], Options] | None
) -> list[tuple[str, None, Callable[[], Options], str]]:
    """Register hraftd as the only ``twistd`` plugin, and return its subcommand."""
    maker = ServiceMaker("hraftd", "hraftd.cli.tap", "Run a node", "hraftd")
    options.loadedPlugins = {maker.tapname: maker}
    return [(maker.tapname, None, new_options or maker.options, maker.description)]


def stop_node() -> None:
    """Stop the node running in this process. Safe to call from any thread."""
    from twisted.internet import reactor

    cast("ReactorBase", reactor).callFromThread(reactor.stop)
