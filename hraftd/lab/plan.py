"""
Chooses the nodes of a development cluster, with their ports and directories.

With ``--data-dir``, the ports are stored in a file in that directory. The nodes know
each other by their addresses, so they must use the same ports next time.
"""

from __future__ import annotations

import json
import socket
import sys
from contextlib import closing
from typing import TYPE_CHECKING

from attrs import asdict, field, frozen
from attrs.validators import and_, ge, instance_of, le

from hraftd.cli.arguments.dev_options import MAX_NODES
from hraftd.cli.exit_codes import FAILED, USAGE, CommandError
from hraftd.common.paths import is_dir

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path


#: The default HTTP port of the first node.
_DEFAULT_PORT = 11_000

#: The offset from a node's HTTP port to its Raft port.
_RAFT_OFFSET = 1_000

#: The name of the file that stores the ports.
PLAN_FILE = "hraftd-dev.json"

#: The name of the cluster's security directory.
SECURITY_DIRECTORY = "secure"


@frozen
class Plan:
    """A cluster's layout: the number of nodes, and the first node's HTTP port."""

    nodes: int = field(
        default=3, validator=and_(instance_of(int), ge(1), le(MAX_NODES))
    )
    port: int = field(
        default=_DEFAULT_PORT,
        validator=and_(instance_of(int), ge(1), le(65_535 - _RAFT_OFFSET - MAX_NODES)),
    )

    def node_plans(self) -> tuple[NodePlan, ...]:
        """Return the id and ports of each node."""
        return tuple(
            NodePlan(
                f"node{number}", self.port + number, self.port + _RAFT_OFFSET + number
            )
            for number in range(self.nodes)
        )


@frozen
class NodePlan:
    """The id and ports assigned to one node of a development cluster."""

    id: str
    http_port: int
    raft_port: int

    @property
    def http(self) -> str:
        return f"localhost:{self.http_port}"

    @property
    def raft(self) -> str:
        return f"localhost:{self.raft_port}"

    def arguments(
        self, directory: Path, first: NodePlan, security: Path | None = None
    ) -> list[str]:
        """
        Return the command-line arguments for running this node with ``hraftd``.

        :param first: the node that starts the cluster; the others join it.
        :param security: the security directory, if the cluster is secure.
        """
        join = [] if self == first else ["--join", first.http]
        secure = [] if security is None else ["--secure", str(security)]
        return [
            *("--id", self.id, "--haddr", self.http, "--raddr", self.raft),
            *join,
            *secure,
            str(directory / self.id),
        ]


@frozen
class DevOptions:
    """
    The parsed options of ``hraftd dev``; see :mod:`~hraftd.cli.arguments.dev_options`.

    A value of ``None`` means that the option was not given.
    """

    nodes: int | None = None
    port: int | None = None
    free_ports: bool = False
    data_dir: Path | None = None
    json: bool = False
    browser: bool = True
    secure: bool = False
    slow: int = 1
    puzzle: int | None = None


def is_free(port: int) -> bool:
    """
    Return whether a node could listen on a port.

    :raises CommandError: if the system denies permission to bind the port.
    """
    with closing(socket.socket()) as probe:
        if sys.platform != "win32":
            # As Twisted does. On Windows this option has another meaning.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except PermissionError as error:
            if sys.platform == "win32":
                # This is how Windows reports a port that another program is using.
                return False
            raise CommandError(
                FAILED, f"port {port}: {error.strerror}; use another --port"
            ) from error
        except OSError:
            return False
    return True


def choose_plan(options: DevOptions, is_free: Callable[[int], bool] = is_free) -> Plan:
    """
    Return a plan for a cluster whose ports are free.

    If ``--data-dir`` names a new directory, create it and store the ports there.

    :raises CommandError: if a port is taken, or the directory cannot be used with these
        options.
    """
    saved = None if options.data_dir is None else _read_plan(options.data_dir)
    if saved is None:
        plan = Plan(options.nodes or 3, options.port or _DEFAULT_PORT)
        if options.free_ports:
            plan = _first_free(plan, is_free)
    else:
        plan = saved
        _check_matches_saved(options, saved)
    for port in _ports(plan):
        if is_free(port):
            continue
        if saved is None:
            message = (
                f"port {port} is already in use; stop the process that is using it, "
                "or use --free-ports or another --port"
            )
        else:
            message = (
                f"port {port} is already in use, but the cluster in "
                f"{options.data_dir} requires it; stop the process that is using "
                "it, or use another --data-dir"
            )
        raise CommandError(FAILED, message)
    if options.data_dir is not None and saved is None:
        _write_plan(options.data_dir, plan)
    return plan


def _ports(plan: Plan) -> list[int]:
    nodes = plan.node_plans()
    return [node.http_port for node in nodes] + [node.raft_port for node in nodes]


def _first_free(plan: Plan, is_free: Callable[[int], bool]) -> Plan:
    """Return the first plan with as many nodes whose ports are all free."""
    # In steps of ten, so that the last digit still shows the number of the node.
    for port in range(_DEFAULT_PORT, _DEFAULT_PORT + _RAFT_OFFSET, 10):
        plan = Plan(plan.nodes, port)
        if all(is_free(each) for each in _ports(plan)):
            return plan
    raise CommandError(
        FAILED, f"no free ports found at or above {_DEFAULT_PORT}; use another --port"
    )


def _check_matches_saved(options: DevOptions, saved: Plan) -> None:
    """Refuse options that contradict the plan in the data directory."""
    for option, requested, actual in (
        ("--nodes", options.nodes, saved.nodes),
        ("--port", options.port, saved.port),
    ):
        if requested not in (None, actual):
            raise CommandError(
                USAGE,
                f"{options.data_dir} contains a cluster created with {option} "
                f"{actual}; omit the option, or use another --data-dir",
            )


def _read_plan(directory: Path) -> Plan | None:
    """
    Return the plan stored in a directory.

    :return: ``None`` if the directory is missing or empty.
    """
    try:
        text = (directory / PLAN_FILE).read_text("utf-8")
    except FileNotFoundError:
        if is_dir(directory) and any(directory.iterdir()):
            raise CommandError(
                FAILED,
                f"{directory} is not empty and was not created by hraftd dev; use an "
                "empty or a new --data-dir",
            ) from None
        return None
    except OSError as error:
        raise _data_dir_error(directory, error) from error
    try:
        return Plan(**json.loads(text))
    except (RecursionError, TypeError, ValueError) as error:
        raise CommandError(
            FAILED,
            f"{directory / PLAN_FILE} is corrupt; rewrite it with the cluster's node "
            f'count and first port, as in {{"nodes": 3, "port": {_DEFAULT_PORT}}}',
        ) from error


def _write_plan(directory: Path, plan: Plan) -> None:
    try:
        directory.mkdir(0o700, parents=True, exist_ok=True)
        (directory / PLAN_FILE).write_text(json.dumps(asdict(plan)) + "\n", "utf-8")
    except OSError as error:
        raise _data_dir_error(directory, error) from error


def _data_dir_error(directory: Path, error: OSError) -> CommandError:
    return CommandError(
        FAILED, f"--data-dir {directory}: {error.strerror}; use another one"
    )
