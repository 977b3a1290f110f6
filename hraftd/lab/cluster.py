"""
Runs the nodes of a development cluster, from startup to shutdown.

A single loop prints the nodes' log lines, checks whether the nodes have formed a
cluster, and ends on Ctrl-C. Only a paused terminal can block the loop for long. A
separate thread serves the web page (:mod:`hraftd.lab.page_server`), from which the user
can kill and restart nodes.
"""

from __future__ import annotations

import os
import signal
import sys
import tempfile
import time
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any

from attrs import define, field

from hraftd.cli.command_names import quoted
from hraftd.cli.exit_codes import DONE, FAILED, CommandError
from hraftd.common.paths import exists
from hraftd.lab.browser import can_show_browser, open_browser, play
from hraftd.lab.children import Nodes, shell_command
from hraftd.lab.page_server import PageServer
from hraftd.lab.plan import SECURITY, choose

if TYPE_CHECKING:
    from collections.abc import Iterator
    from contextlib import AbstractContextManager

    from hraftd.cli.output import Screen
    from hraftd.lab.plan import DevOptions, NodePlan

#: Seconds to wait for log lines in each iteration of the main loop.
_POLL_SECONDS = 0.2

#: Timeout in seconds for the nodes to form a cluster. Most of that time is spent on
#: loading several Python programs from the disk.
_READY_TIMEOUT = 60.0

#: Timeout in seconds for the nodes to stop.
STOPPED = 15.0

_COLOURS = ("cyan", "yellow", "magenta", "green", "blue", "red")

_SIGNALS = ("SIGINT", "SIGTERM", "SIGHUP", "SIGBREAK")

_INTRODUCTION = """
A cluster of {count} is ready, and {leader.id} is the leader:

{nodes}

Try, in another terminal:

{settings}
    {curl} -XPUT {scheme}{leader.http}/key/greeting -d hello
    {curl} {scheme}{other.http}/key/greeting
    {curl} "{scheme}{other.http}/key/greeting?level=linearizable"
    {hraftd} list
    {hraftd} status

Kill one of the processes, and see what the others do. To restart
the leader, for example, run this in another terminal:

    {hraftd} {start}

The data is in {directory}{how_long}.
Ctrl-C stops it.

"""


def run(wanted: DevOptions, screen: Screen) -> int:
    """
    Run a cluster until Ctrl-C.

    :raises CommandError: if the cluster cannot be started, or all nodes have exited.
    """
    is_seen = can_show_browser(os.environ, is_terminal=screen.is_terminal)
    in_browser = wanted.browser and is_seen
    if wanted.puzzle is not None:
        return play(wanted.puzzle, screen, in_browser)
    plan = choose(wanted)
    with _directory(wanted) as name, _caught_signals() as signals:
        security = _security(Path(name), wanted)
        nodes = Nodes(plan.places(), Path(name), security, wanted.data_dir is not None)
        cluster = DevCluster(nodes, screen, signals, wanted)
        cluster.open_page(in_browser)
        try:
            return cluster.run()
        finally:
            cluster.stop()


def _directory(wanted: DevOptions) -> AbstractContextManager[str]:
    if wanted.data_dir is not None:
        # Absolute, since it is printed for use in another directory.
        return nullcontext(str(wanted.data_dir.resolve()))
    # On Windows a file may stay open for a moment after its process has ended.
    return tempfile.TemporaryDirectory(prefix="hraftd-dev-", ignore_cleanup_errors=True)


@contextmanager
def _caught_signals() -> Iterator[list[int]]:
    """Catch termination signals, and yield the list in which they are recorded."""
    signals: list[int] = []
    numbers = [getattr(signal, name) for name in _SIGNALS if hasattr(signal, name)]
    before = {
        number: signal.signal(number, lambda number, _: signals.append(number))
        for number in numbers
    }
    try:
        yield signals
    finally:
        for number, disposition in before.items():
            signal.signal(number, disposition)


def _security(directory: Path, wanted: DevOptions) -> Path | None:
    """
    Return the cluster's security directory, or ``None`` if it is not secure.

    The directory is created if needed. A cluster that was secure in an earlier run
    stays secure.
    """
    security = directory / SECURITY
    if exists(security):
        return security
    if not wanted.secure:
        return None
    from hraftd.security.directory import make_directory
    from hraftd.security.errors import SecurityError

    try:
        make_directory(security)
    except SecurityError as error:
        raise CommandError(FAILED, str(error)) from error
    return security


@define
class DevCluster:
    """A development cluster and its terminal output."""

    nodes: Nodes
    screen: Screen
    #: The signals that this process has received.
    signals: list[int]
    wanted: DevOptions
    _page: PageServer = field(init=False)
    _is_stopping: bool = False

    def open_page(self, in_browser: bool) -> None:
        """
        Print the web page's URL, and open it in a browser if requested.

        The URL comes before any other output.
        """
        self._page = PageServer(self.nodes, self.wanted.slow)
        self._line("Open this page to watch the cluster and try to break it:")
        self._line("")
        self._line(f"    {self._page.address}")
        self._line("")
        if in_browser:
            open_browser(self._page.address)

    def run(self) -> int:
        """
        Start the nodes, and supervise them until Ctrl-C.

        :raises CommandError: if the nodes do not form a cluster, or all of them have
            exited.
        """
        for place in self.nodes.places:
            try:
                self.nodes.start(place)
            except OSError as error:
                raise CommandError(
                    FAILED, f"cannot start a process: {error}"
                ) from error
        self._page.start()
        ready_by = time.monotonic() + _READY_TIMEOUT
        is_ready = False
        while not self.signals:
            ended = self._show_lines()
            if is_ready:
                if not self.nodes.running and not self.nodes.killed:
                    raise CommandError(
                        FAILED, "all nodes have exited; run hraftd dev again"
                    )
            elif ended:
                why = f"{ended[0]} has exited; see its log lines above"
                raise CommandError(FAILED, why)
            elif (leader := self._leader()) is not None:
                is_ready = True
                self._page.is_ready = True
                self._print_instructions(leader)
            elif time.monotonic() > ready_by:
                why = (
                    f"the nodes did not form a cluster within {_READY_TIMEOUT:g} "
                    "seconds; see the log lines above"
                )
                raise CommandError(FAILED, why)
        return DONE

    def stop(self) -> None:
        """
        Stop all nodes.

        Nodes that take too long to stop are killed. A second Ctrl-C kills all nodes.
        """
        self._is_stopping = True
        self._page.stop()
        signal_count = len(self.signals)
        self._line(
            "stopping; press Ctrl-C again to kill the nodes"
            if signal_count
            else "stopping"
        )
        for child in self.nodes.children.values():
            child.stop()
        deadline = time.monotonic() + STOPPED
        while self.nodes.running and time.monotonic() < deadline:
            self._show_lines()
            if len(self.signals) > signal_count:
                break
        for child in self.nodes.running:
            child.kill()
            self._line(f"{child.name} was killed")
        self._show_lines()
        if self.nodes.is_kept:
            self._line(f"all nodes stopped; the data is kept in {self.nodes.directory}")
        else:
            self._line("all nodes stopped; their data was removed")

    def _leader(self) -> NodePlan | None:
        """Return the leader, if all nodes agree on it and list all nodes as voters."""
        names = frozenset(place.id for place in self.nodes.places)
        states = [child.state for child in self.nodes.children.values()]
        views = {one and (frozenset(one["voters"]), one["leader"]) for one in states}
        leads = (one for one in self.nodes.places if views == {(names, one.id)})
        return next(leads, None)

    # Output.

    def _line(self, text: str, name: str = "") -> None:
        """Print a line, prefixed with the name of the node that logged it."""
        prefix = name and f"{name} | "
        try:
            if self.wanted.json:
                self.screen.error(prefix + text)
            elif name:
                colour = _COLOURS[list(self.nodes.children).index(name) % len(_COLOURS)]
                self.screen.prefixed(prefix, colour, text)
            else:
                self.screen.line(text)
        except OSError:
            # An output error must not interrupt the shutdown.
            if not self._is_stopping:
                raise

    def _show_lines(self) -> list[str]:
        """Print the nodes' log lines, and return the nodes that have exited."""
        ended = []
        for line in self.nodes.events.take(_POLL_SECONDS):
            self._line(line.text, line.name)
            if line.is_last:
                ended.append(line.name)
        return ended

    def _print_instructions(self, leader: NodePlan) -> None:
        """Print the list of nodes, and some example commands to try."""
        if self.wanted.json:
            self.screen.json(self._document(leader))
            return
        nodes, security = self.nodes, self.nodes.security
        first, *others = nodes.places
        settings = {"HRAFTD_ENDPOINTS": ",".join(one.http for one in nodes.places)}
        curl, scheme = "curl", ""
        if security is not None:
            settings["HRAFTD_SECURE"] = str(security)
            password = (security / "admin.password").read_text("ascii").strip()
            authority = quoted(str(security / "ca.pem"))
            curl, scheme = f"curl --cacert {authority} -u admin:{password}", "https://"
        lines = [f"export {name}={quoted(value)}" for name, value in settings.items()]
        if sys.platform == "win32":
            lines = [f"set {name}={value}" for name, value in settings.items()]
        text = _INTRODUCTION.format(
            count=len(nodes.places),
            leader=leader,
            other=next((place for place in others if place != leader), first),
            nodes="\n".join(
                f"    {place.id}  {nodes.scheme}//{place.http}  "
                f"process {nodes.children[place.id].pid}"
                for place in nodes.places
            ),
            settings="\n".join(f"    {line}" for line in lines),
            curl=curl,
            scheme=scheme,
            hraftd=shell_command(),
            start=quoted(*nodes.arguments(leader)),
            directory=nodes.directory,
            how_long=", and is kept after it stops"
            if nodes.is_kept
            else " until it stops",
        )
        for line in text.splitlines():
            self._line(line)

    def _document(self, leader: NodePlan) -> dict[str, Any]:
        pids = {name: child.pid for name, child in self.nodes.children.items()}
        return {
            "leader": leader.id,
            "nodes": [
                {"id": one.id, "http": one.http, "raft": one.raft, "pid": pids[one.id]}
                for one in self.nodes.places
            ],
            "data_dir": str(self.nodes.directory),
        }
