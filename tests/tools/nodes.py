"""Nodes in their own processes, clusters of them, and an HTTP client."""

import json
import re
import signal
import sys
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import TYPE_CHECKING, Any, get_args

from attrs import define, field, frozen

from hraftd.common.markers import MarkerName
from tests.tools.other_processes import ctrl_c
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, Program, command, until

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

#: The exit status of a node that was told to stop. After a clean shutdown, ``twistd``
#: raises the signal again, so that a shell or supervisor sees what ended the process.
#: Windows has only Ctrl-C.
TERMINATED = 0 if sys.platform == "win32" else -signal.SIGTERM

#: What a node logs if it finds that replicas differ.
_ALARM = re.compile("(the replicas differ|differs from the majority's, so).*")


@frozen
class Answer:
    """An HTTP response."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def content(self) -> Any:
        """The body, parsed as JSON."""
        return json.loads(self.body)


class Connection:
    """A persistent connection to one node, opened on demand."""

    def __init__(self, port: int, timeout: float = 15.0) -> None:
        self._connection = HTTPConnection("127.0.0.1", port, timeout=timeout)

    def ask(self, method: str, path: str, content: object = None) -> Answer:
        """
        Make one request.

        :param content: bytes are sent as they are, everything else as JSON.
        :raises OSError: if no response arrives in time.
        """
        body = (
            content
            if content is None or isinstance(content, bytes)
            else json.dumps(content).encode()
        )
        try:
            self._connection.request(method, path, body)
            response = self._connection.getresponse()
            answer = Answer(
                response.status,
                {name.lower(): value for name, value in response.getheaders()},
                response.read(),
            )
        except HTTPException as error:
            self._connection.close()
            raise ConnectionError(f"no whole answer: {error!r}") from error
        except OSError:
            self._connection.close()
            raise
        if answer.headers.get("connection", "").lower() == "close":
            self._connection.close()
        return answer

    def close(self) -> None:
        self._connection.close()


@define(eq=False)
class NodeProcess(Program):
    """One node: its directory, its ports, and its process while it runs."""

    id: str
    #: HTTP addresses given as ``--join``.
    join: Sequence[str] = ()
    #: Extra options, placed before DATA_DIR. Setting ``line`` replaces the whole
    #: command line.
    options: Sequence[str] = ()
    #: A command that runs the rest of its command line, as ``nsenter`` does.
    prefix: Sequence[str] = ()
    http_port: int = field(factory=free_port)
    raft_port: int = field(factory=free_port)

    @property
    def http(self) -> str:
        return f"localhost:{self.http_port}"

    @property
    def raft(self) -> str:
        return f"localhost:{self.raft_port}"

    @property
    def data_dir(self) -> Path:
        return self.directory / "data"

    def arguments(self) -> list[str]:
        if self.line:
            return list(self.line)
        join = ["--join", ",".join(self.join)] if self.join else []
        return [
            *self.prefix,
            command("hraftd"),
            *("--id", self.id, "--haddr", self.http, "--raddr", self.raft),
            *join,
            *self.options,
            *(() if "--inmem" in self.options else (str(self.data_dir),)),
        ]

    # Starting and stopping.

    def start(self, seconds: float = DEADLINE) -> NodeProcess:
        """Start a process, and wait until it answers."""
        until(lambda: self._has_started(seconds), f"{self.id} finds its ports free")
        return self

    def _has_started(self, seconds: float) -> bool:
        before = len(self.log)
        self.launch()
        until(
            lambda: self.answers() or not self.is_running, f"{self.id} is up", seconds
        )
        if self.answers():
            return True
        # Another program took the port first, or Windows has not yet ended a killed
        # process. A restarted node keeps its port, because the other nodes know it.
        assert "cannot listen" in self.log[before:], f"{self.id} has ended"
        return False

    def terminate(self) -> None:
        """Tell the process to stop, without waiting."""
        if sys.platform == "win32":
            ctrl_c(self.pid)
        else:
            self.send(signal.SIGTERM)

    def ended(self, seconds: float = DEADLINE) -> int:
        """Wait for the process to exit; return its status, or minus the signal."""
        status = super().ended(seconds)
        # On Windows, pip's launcher hraftd.exe wraps the process and exits with its own
        # status.
        is_stopped = sys.platform == "win32" and status == 2
        return TERMINATED if is_stopped else status

    def stop(self) -> None:
        self.terminate()
        assert self.ended() == TERMINATED

    # Requests.

    def ask(
        self, method: str, path: str, content: object = None, timeout: float = 15.0
    ) -> Answer:
        """Make one request, on a connection of its own."""
        with closing(Connection(self.http_port, timeout)) as connection:
            return connection.ask(method, path, content)

    def set(self, **pairs: str) -> Answer:
        return self.ask("POST", "/key", pairs)

    def get(self, key: str) -> str | None:
        """Return the node's local value; ``None`` if missing or not caught up yet."""
        answer = self.ask("GET", f"/key/{key}?level=local")
        if answer.status in (404, 503):
            return None
        value: str = answer.content[key]
        return value

    def status(self) -> dict[str, Any]:
        """Return the node's status, or an empty dict if it does not respond."""
        try:
            content: dict[str, Any] = self.ask("GET", "/status", timeout=5).content
        except OSError:
            return {}
        return content

    def comparisons(self) -> float:
        """Return how often this run has compared its data with the majority's."""
        metrics = self.ask("GET", "/metrics").body.decode()
        [count] = re.findall(r"^hraftd_comparisons_total (.*)", metrics, re.MULTILINE)
        return float(count)

    def answers(self) -> bool:
        return self.is_running and bool(self.status())

    def leads(self) -> bool:
        """Whether it is the leader, as far as it knows, and answers reads."""
        is_leader = self.status().get("role") == "leader"
        return is_leader and self.ask("GET", "/key/a").status != 503

    def is_voter(self) -> bool:
        """Whether the node sees itself as a voter in a cluster that has a leader."""
        status = self.status()
        return bool(status.get("leader")) and any(
            member["id"] == self.id and member["suffrage"] == "voter"
            for member in status["members"]
        )

    def database_files(self) -> list[str]:
        """Return the names in the data directory, apart from the node's own markers."""
        names = (file.name for file in self.data_dir.iterdir())
        markers = tuple(f"-{name}" for name in ("floors", *get_args(MarkerName)))
        return [name for name in names if not name.endswith(markers)]

    def learns(self, key: str, value: str) -> None:
        """Wait until the node's local state has this value for the key."""
        until(lambda: self.get(key) == value, f"{self.id} learns {key}")


def ended_with_one_line(node: NodeProcess, log_before: str = "") -> str:
    """Wait for a node that cannot start to exit with status 1; return its error."""
    assert node.ended() == 1, node.log
    log = node.log[len(log_before) :]
    assert "Traceback" not in log, log
    [line] = [line for line in log.splitlines() if "hraftd: " in line]
    return line.partition("hraftd: ")[2]


class ProcessCluster:
    """All nodes of a test, which are stopped whatever happens."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.nodes: list[NodeProcess] = []

    def prepare(self, name: str, folder: str | None = None, **more: Any) -> NodeProcess:
        node = NodeProcess(self._directory / (folder or name), name, **more)
        self.nodes.append(node)
        return node

    def start(self, name: str, **more: Any) -> NodeProcess:
        return self.prepare(name, **more).start()

    def cluster(self, size: int, **more: Any) -> list[NodeProcess]:
        first = self.start("node0", **more)
        others = [
            self.prepare(f"node{number}", join=[first.http], **more)
            for number in range(1, size)
        ]
        for node in others:
            node.launch()
        members = [first, *others]
        for node in members:
            until(node.is_voter, f"{node.id} is a member")
        until(
            lambda: all(
                sum(
                    member["suffrage"] == "voter" for member in node.status()["members"]
                )
                == size
                for node in members
            ),
            "all know each other",
        )
        return members

    def end(self) -> None:
        for node in self.nodes:
            node.kill()

    def assert_no_alarm(self) -> None:
        """Check that no node has ever reported a difference between replicas."""
        for node in self.nodes:
            alarm = _ALARM.search(node.log)
            assert alarm is None, f"{node.id} has logged: {alarm[0]}"

    def logs(self) -> Iterator[tuple[str, str]]:
        """Yield the name and the log of each node that was started."""
        for node in self.nodes:
            for file in sorted(node.directory.glob("*log")):
                text = file.read_text("utf-8", "replace")
                yield f"{file.name} of {node.id}", text[-20_000:]


def leader_among(nodes: Sequence[NodeProcess]) -> NodeProcess:
    """Wait for one of these nodes to lead, and for the others to follow it."""

    def found() -> NodeProcess | None:
        statuses = [node.status() for node in nodes]
        named = {(status.get("leader") or {}).get("id") for status in statuses}
        for node, status in zip(nodes, statuses, strict=True):
            if status.get("role") == "leader" and named == {node.id}:
                return node
        return None

    leader: NodeProcess = until(found, "one of them leads")
    return leader


def until_caught_up(nodes: Sequence[NodeProcess], seconds: float = DEADLINE) -> int:
    """Wait until these nodes have applied their entire logs, and return that index."""

    def level() -> int | None:
        statuses = [node.status() for node in nodes]
        applied = {status.get("last_applied") for status in statuses}
        if len(applied) != 1 or not all(
            status.get("leader") and status["last_applied"] == status["last_log_index"]
            for status in statuses
        ):
            return None
        [index] = applied
        return index

    index: int = until(level, "all nodes have applied the same", seconds)
    return index


def until_compared(nodes: Sequence[NodeProcess]) -> None:
    """Wait until each of these nodes has completed a comparison since it started."""
    until(lambda: all(node.comparisons() for node in nodes), "they compare their data")


def ask_leader(
    nodes: Sequence[NodeProcess],
    method: str,
    path: str,
    content: object = None,
    timeout: float = 15.0,
) -> Answer:
    """
    Send a request to the current leader, and return its response.

    On a busy machine, a cluster may elect another leader at any time, which is
    irrelevant to most tests.
    """

    def answered() -> Answer | None:
        answer = leader_among(nodes).ask(method, path, content, timeout)
        elsewhere = answer.status == 421 or b"there is no leader" in answer.body
        return None if elsewhere else answer

    answer: Answer = until(answered, "the leader answers")
    return answer


def write(nodes: Sequence[NodeProcess], **pairs: str) -> Answer:
    """Set keys through the current leader, retrying until it succeeds."""

    def written() -> Answer | None:
        answer = ask_leader(nodes, "POST", "/key", pairs)
        return answer if answer.status == 200 else None

    answer: Answer = until(written, "the leader takes a write")
    return answer
