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
from hraftd.lab.browser import can_show_browser, open_browser, open_puzzle
from hraftd.lab.children import Nodes, shell_command
from hraftd.lab.page_server import PageServer
from hraftd.lab.plan import SECURITY_DIRECTORY, choose_plan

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
STOP_TIMEOUT = 15.0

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

The data is in {directory}{retention}.
Ctrl-C stops it.

"""


def run(options: DevOptions, screen: Screen) -> int:
    """
    Run a cluster until Ctrl-C.

    :raises CommandError: if the cluster cannot be started, or all nodes have exited.
    """
    can_show = can_show_browser(os.environ, is_terminal=screen.is_terminal)
    in_browser = options.browser and can_show
    if options.puzzle is not None:
        return open_puzzle(options.puzzle, screen, in_browser)
    plan = choose_plan(options)
    with _directory(options) as name, _caught_signals() as signals:
        security = _security(Path(name), options)
        keeps_data = options.data_dir is not None
        nodes = Nodes(plan.node_plans(), Path(name), security, keeps_data)
        cluster = DevCluster(nodes, screen, signals, options)
        cluster.open_page(in_browser)
        try:
            return cluster.run()
        finally:
            cluster.stop()


def _directory(options: DevOptions) -> AbstractContextManager[str]:
    """Return a context that provides ``--data-dir``, or a temporary directory."""
    if options.data_dir is not None:
        # Absolute, since it is printed for use in another directory.
        return nullcontext(str(options.data_dir.resolve()))
    # On Windows a file may stay open for a moment after its process has ended.
    return tempfile.TemporaryDirectory(prefix="hraftd-dev-", ignore_cleanup_errors=True)


@contextmanager
def _caught_signals() -> Iterator[list[int]]:
    """Catch termination signals, and yield the list in which they are recorded."""
    signals: list[int] = []
    numbers = [getattr(signal, name) for name in _SIGNALS if hasattr(signal, name)]
    previous_handlers = {
        number: signal.signal(number, lambda number, _: signals.append(number))
        for number in numbers
    }
    try:
        yield signals
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, handler)


def _security(directory: Path, options: DevOptions) -> Path | None:
    """
    Return the cluster's security directory, or ``None`` if it is not secure.

    The directory is created if needed. A cluster that was secure in an earlier run
    stays secure.
    """
    security = directory / SECURITY_DIRECTORY
    if exists(security):
        return security
    if not options.secure:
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
    options: DevOptions
    _page: PageServer = field(init=False)
    _is_stopping: bool = False

    def open_page(self, in_browser: bool) -> None:
        """
        Print the web page's URL, and open it in a browser if requested.

        The URL comes before any other output.
        """
        self._page = PageServer(self.nodes, self.options.slow)
        self._print("Open this page to watch the cluster and try to break it:")
        self._print("")
        self._print(f"    {self._page.address}")
        self._print("")
        if in_browser:
            open_browser(self._page.address)

    def run(self) -> int:
        """
        Start the nodes, and supervise them until Ctrl-C.

        :raises CommandError: if the nodes do not form a cluster, or all of them have
            exited.
        """
        for plan in self.nodes.plans:
            try:
                self.nodes.start(plan)
            except OSError as error:
                message = f"cannot start a process: {error}"
                raise CommandError(FAILED, message) from error
        self._page.start()
        self._wait_until_ready()
        while not self.signals:
            self._print_log_lines()
            if not (self.nodes.running or self.nodes.killed or self.nodes.outside):
                message = "all nodes have exited; run hraftd dev again"
                raise CommandError(FAILED, message)
        return DONE

    def _wait_until_ready(self) -> None:
        """Print log lines until the nodes have formed a cluster, or until Ctrl-C."""
        deadline = time.monotonic() + _READY_TIMEOUT
        while not self.signals:
            if exited := self._print_log_lines():
                message = f"{exited[0]} has exited; see its log lines above"
                raise CommandError(FAILED, message)
            if (leader := self._agreed_leader()) is not None:
                self._page.is_ready = True
                self._print_instructions(leader)
                return
            if time.monotonic() > deadline:
                message = (
                    f"the nodes did not form a cluster within {_READY_TIMEOUT:g} "
                    "seconds; see the log lines above"
                )
                raise CommandError(FAILED, message)

    def stop(self) -> None:
        """
        Stop all nodes.

        Nodes that take too long to stop are killed. A second Ctrl-C kills all nodes.
        """
        self._is_stopping = True
        self._page.stop()
        signal_count = len(self.signals)
        self._print(
            "stopping; press Ctrl-C again to kill the nodes"
            if signal_count
            else "stopping"
        )
        for child in self.nodes.children.values():
            child.stop()
        deadline = time.monotonic() + STOP_TIMEOUT
        while self.nodes.running and time.monotonic() < deadline:
            self._print_log_lines()
            if len(self.signals) > signal_count:
                break
        for child in self.nodes.running:
            child.kill()
            self._print(f"{child.name} was killed")
        self._print_log_lines()
        if self.nodes.keeps_data:
            self._print(
                f"all nodes stopped; the data is kept in {self.nodes.directory}"
            )
        else:
            self._print("all nodes stopped; their data was removed")

    def _agreed_leader(self) -> NodePlan | None:
        """Return the leader, if all nodes agree on it and list all nodes as voters."""
        plans = {plan.id: plan for plan in self.nodes.plans}
        leaders = set()
        for child in self.nodes.children.values():
            state = child.state
            if state is None or set(state["voters"]) != set(plans):
                return None
            leaders.add(state["leader"])
        return plans.get(leaders.pop()) if len(leaders) == 1 else None

    # Output.

    def _print(self, text: str, name: str = "") -> None:
        """Print a line, prefixed with the name of the node that logged it."""
        prefix = f"{name} | " if name else ""
        try:
            if self.options.json:
                self.screen.error(prefix + text)
            elif name:
                number = list(self.nodes.children).index(name)
                colour = _COLOURS[number % len(_COLOURS)]
                self.screen.prefixed(prefix, colour, text)
            else:
                self.screen.line(text)
        except OSError:
            # An output error must not interrupt the shutdown.
            if not self._is_stopping:
                raise

    def _print_log_lines(self) -> list[str]:
        """Print the nodes' log lines, and return the nodes that have exited."""
        exited = []
        for line in self.nodes.log.drain(_POLL_SECONDS):
            self._print(line.text, line.node_id)
            if line.is_last:
                exited.append(line.node_id)
        return exited

    def _print_instructions(self, leader: NodePlan) -> None:
        """Print the list of nodes, and some example commands to try."""
        if self.options.json:
            self.screen.json(self._as_json(leader))
            return
        nodes = self.nodes
        security = self.nodes.security
        first, *others = nodes.plans
        settings = {"HRAFTD_ENDPOINTS": ",".join(plan.http for plan in nodes.plans)}
        # The next run creates another cluster at the same addresses.
        settings["HRAFTD_FOLLOW_REPLACEMENT"] = "on"
        curl = "curl"
        scheme = ""
        if security is not None:
            settings["HRAFTD_SECURE"] = str(security)
            password = (security / "admin.password").read_text("ascii").strip()
            authority = quoted(str(security / "ca.pem"))
            curl = f"curl --cacert {authority} -u admin:{password}"
            scheme = "https://"
        lines = [f"export {name}={quoted(value)}" for name, value in settings.items()]
        if sys.platform == "win32":
            lines = [f"set {name}={value}" for name, value in settings.items()]
        node_lines = [
            f"{plan.id}  {nodes.scheme}//{plan.http}  "
            f"process {nodes.children[plan.id].pid}"
            for plan in nodes.plans
        ]
        is_kept = nodes.keeps_data
        text = _INTRODUCTION.format(
            count=len(nodes.plans),
            leader=leader,
            other=next((plan for plan in others if plan != leader), first),
            nodes="\n".join(f"    {line}" for line in node_lines),
            settings="\n".join(f"    {line}" for line in lines),
            curl=curl,
            scheme=scheme,
            hraftd=shell_command(),
            start=quoted(*nodes.arguments(leader)),
            directory=nodes.directory,
            retention=", and is kept after it stops" if is_kept else " until it stops",
        )
        for line in text.splitlines():
            self._print(line)

    def _as_json(self, leader: NodePlan) -> dict[str, Any]:
        """Return the description of the cluster that ``--json`` prints."""
        return {
            "leader": leader.id,
            "nodes": [
                {
                    "id": plan.id,
                    "http": plan.http,
                    "raft": plan.raft,
                    "pid": self.nodes.children[plan.id].pid,
                }
                for plan in self.nodes.plans
            ],
            "data_dir": str(self.nodes.directory),
        }
