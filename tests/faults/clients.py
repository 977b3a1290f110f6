"""
Clients that record all their requests and the responses.

Each client is a thread that sends requests to one node after another. It writes unique
values, deletes keys, and reads at the levels that promise the latest value. The
responses form a history that :mod:`tests.tools.linearizability` can check:

* 200 reports what happened. A 404 for a read means that there is no value.
* 504 leaves the outcome unknown, and so does a broken connection or a client timeout.
* Any other documented status, or a refused connection, means that nothing happened and
  nothing will.

Some keys are written once and never deleted, so they can be checked without a search.
"""

import json
import time
from contextlib import suppress
from itertools import count, pairwise
from random import Random
from threading import Event, Thread
from traceback import format_exc
from typing import TYPE_CHECKING, Any, Self

from tests.tools.linearizability import (
    Delete,
    Failed,
    Ok,
    Operation,
    Read,
    Unknown,
    Write,
)
from tests.tools.nodes import Connection
from tests.tools.processes import DEADLINE, PAUSE, until

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.tools.linearizability import Action, Outcome
    from tests.tools.nodes import Answer, NodeProcess

#: Client timeouts in seconds. A node gives up on a write after ten seconds, so some
#: clients see that response, while others time out long before it.
_PATIENCE = (1.0, 3.0, 12.0)

#: Statuses that mean that a write has not happened and never will.
_DECLINED = (421, 503)

#: Reads that promise the newest value.
LEVELS = ("lease", "linearizable", "strong")

#: The number of shared keys. Fewer keys mean more concurrency on each, which finds more
#: bugs but takes longer to check.
_KEYS = 16


#: Seconds that a write may take while the nodes notice that the leader is gone and
#: elect another, on a busy machine.
ONE_ELECTION = 4.0


class Clients:
    """
    Several clients, each in its own thread.

    Use it as a context manager, which stops all clients on exit.
    """

    def __init__(
        self,
        nodes: Sequence[NodeProcess],
        seed: int,
        number: int = 8,
        levels: Sequence[str] = LEVELS,
    ) -> None:
        """
        Prepare clients for these nodes.

        :param seed: determines the requests, but not their timing.
        :param levels: the read levels to use.
        """
        self.levels = levels
        self._stopping = Event()
        self._nodes = nodes
        self._wrong = Event()
        self._threads = [
            Thread(
                target=self._live, args=(f"c{each}", Random(f"{seed} {each}")), name="c"
            )
            for each in range(number)
        ]
        self.keys = [f"shared{number}" for number in range(_KEYS)]
        #: All operations on the shared keys, in the order in which they ended.
        self.history: list[Operation] = []
        #: For each key that was written once, its value and the outcome.
        self.once: dict[str, tuple[str, Outcome]] = {}
        #: The status of each response; 0 if there was none.
        self.statuses: list[int] = []
        #: Responses that no client may get, and any other errors in a client.
        self.impossible: list[str] = []

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def longest_gap(self) -> float:
        """Return the longest time, in seconds, in which no write has succeeded."""
        moments = sorted(
            operation.responded
            for operation in self.history
            if isinstance(operation.outcome, Ok) and operation.action != Read()
        )
        return max(after - before for before, after in pairwise(moments))

    def run_for(self, seconds: float) -> None:
        """Wait this long, or until something goes wrong."""
        self._wrong.wait(seconds)

    def wait_for_more(self, answers: int, seconds: float = DEADLINE) -> None:
        """Wait until this many more requests have been answered with 200."""
        enough = self.statuses.count(200) + answers
        until(
            lambda: self.statuses.count(200) >= enough,
            f"{answers} more requests succeed",
            seconds,
        )

    def read_all(self, node: NodeProcess) -> dict[str, str]:
        """
        Read the latest value of each key from a node, after all faults end.

        Reads of the shared keys become part of the history.
        """
        end = _Client(self, "end", [node], Random(), patience=DEADLINE)
        found: dict[str, str] = {}
        for key in (*self.keys, *self.once):
            began, outcome = until(
                lambda key=key: end.read_latest(key), f"{node.id} can read {key}"
            )
            if key not in self.once:
                self.record("end", key, Read(), outcome, began)
            if isinstance(outcome.answer, str):
                found[key] = outcome.answer
        end.close()
        return found

    # Called in the client threads.

    def record_violation(self, what: str) -> None:
        """Record a response that no client may get."""
        self.impossible.append(what)
        self._wrong.set()

    def _live(self, name: str, rng: Random) -> None:
        client = _Client(self, name, self._nodes, rng)
        # Pause between requests. Only those sent during a fault matter, and every
        # request has to be checked.
        try:
            while not self._stopping.wait(_pause(rng)):
                client.act()
        except Exception:
            self.record_violation(format_exc())
        client.close()

    def record(
        self,
        client: str,
        key: str,
        action: Action,
        outcome: Outcome,
        began: float,
        index: int | None = None,
    ) -> None:
        """Record the outcome of an operation on a shared key."""
        ended = float("inf") if isinstance(outcome, Unknown) else time.monotonic()
        self.history.append(
            Operation(client, key, action, outcome, began, ended, index=index)
        )


def _pause(rng: Random) -> float:
    """Return a pause in seconds, often aligned with others so that writes collide."""
    if rng.random() < 0.5:
        return rng.expovariate(1 / PAUSE)
    return 2 * PAUSE - time.monotonic() % (2 * PAUSE)


class _Client:
    def __init__(
        self,
        clients: Clients,
        name: str,
        nodes: Sequence[NodeProcess],
        rng: Random,
        patience: float | None = None,
    ) -> None:
        self._clients = clients
        self._name = name
        self._nodes = nodes
        self._rng = rng
        self._numbers = count()
        self._connections = {
            node.id: Connection(node.http_port, patience or rng.choice(_PATIENCE))
            for node in nodes
        }
        #: The node that this client believes to be the leader.
        self._leader = rng.choice(nodes)

    def close(self) -> None:
        for connection in self._connections.values():
            connection.close()

    def ask(
        self, node: NodeProcess, method: str, path: str, content: object
    ) -> Answer | OSError:
        """Send a request; return the response, or the error if there is none."""
        try:
            answer = self._connections[node.id].ask(method, path, content)
        except OSError as error:
            self._clients.statuses.append(0)
            return error
        self._clients.statuses.append(answer.status)
        return answer

    def read_latest(self, key: str) -> tuple[float, Ok] | None:
        """
        Read the latest value of a key. Return the start time and the result, or
        ``None`` if there was no leader.
        """
        began = time.monotonic()
        answer = self.ask(self._leader, "GET", f"/key/{key}?level=linearizable", None)
        outcome = _read(key, answer)
        return (began, outcome) if isinstance(outcome, Ok) else None

    def act(self) -> None:
        """Send one random request."""
        kind = self._rng.random()
        key = self._rng.choice(self._clients.keys)
        began = time.monotonic()
        if kind < 0.45:
            level = self._rng.choice(self._clients.levels)
            node = self._rng.choice(self._nodes)
            answer = self.ask(node, "GET", f"/key/{key}?level={level}", None)
            outcome = self._read(key, answer)
            if isinstance(outcome, Ok):
                self._clients.record(self._name, key, Read(), outcome, began)
        elif kind < 0.55:
            answer = self._change("DELETE", f"/key/{key}", None)
            outcome, index = self._changed(answer, Delete())
            self._clients.record(self._name, key, Delete(), outcome, began, index)
        else:
            value = f"{self._name}-{next(self._numbers)}"
            is_once = kind < 0.7
            if is_once:
                key = f"once-{value}"
            answer = self._change("POST", "/key", {key: value})
            outcome, index = self._changed(answer, Write(value))
            if is_once:
                self._clients.once[key] = (value, outcome)
            else:
                write = Write(value)
                self._clients.record(self._name, key, write, outcome, began, index)

    def _change(self, method: str, path: str, content: object) -> Answer | OSError:
        """Send a write to the presumed leader, or to any node for forwarding."""
        if self._rng.random() < 0.4:
            node = self._rng.choice(self._nodes)
            return self.ask(node, method, f"{path}?forward", content)
        answer = self.ask(self._leader, method, path, content)
        named = None
        if not isinstance(answer, OSError) and answer.status == 421:
            named = answer.content["leader"]["id"]
        if isinstance(answer, OSError) or answer.status != 200:
            others = [node for node in self._nodes if node.id == named] or self._nodes
            self._leader = self._rng.choice(others)
        return answer

    def _changed(
        self, answer: Answer | OSError, action: Action
    ) -> tuple[Outcome, int | None]:
        """Return the outcome and index of a write or delete, given its response."""
        match answer:
            case ConnectionRefusedError():
                return Failed(), None
            case OSError():
                return Unknown(), None
        if answer.status == 200:
            content: dict[str, Any] = answer.content
            told = content["deleted"] if isinstance(action, Delete) else None
            return Ok(told), content["index"]
        if answer.status in _DECLINED:
            return Failed(), None
        if answer.status != 504 or answer.content.get("outcome") != "unknown":
            self._clients.record_violation(f"{action}: {answer}")
        return Unknown(), None

    def _read(self, key: str, answer: Answer | OSError) -> Outcome:
        outcome = _read(key, answer)
        if outcome == Unknown():
            self._clients.record_violation(f"read of {key}: {answer}")
        return outcome


def _read(key: str, answer: Answer | OSError) -> Outcome:
    """Return the outcome of a read; unknown if the response is not allowed."""
    if isinstance(answer, OSError):
        return Failed()
    with suppress(json.JSONDecodeError):
        match answer.status, answer.content:
            case 200, {**found} if list(found) == [key]:
                return Ok(found[key])
            case 404, {"error": "there is no such key"}:
                return Ok(None)
            case ((503 | 504 | 421), {"error": str()}):
                return Failed()
    return Unknown()
