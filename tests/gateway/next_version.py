"""
Runs the scenarios of :mod:`tests.gateway.test_next_version`, and prints JSON.

This module works only with the copy of hraftd that those tests create.
"""

import json
import sys
from typing import Any

from hraftd.common.encoding.entries import CodecError
from hraftd.common.steps import run_to_completion
from hraftd.common.tuning import Tuning
from hraftd.interfaces import ClientRequest
from hraftd.node.gateway.limits import Limits
from hraftd.node.kv.codec import (
    command_version,
    decode_command,
    encode_command,
    encode_in_steps,
)
from hraftd.node.kv.commands import (
    NEWEST_VERSION,
    Batch,
    BatchedWrite,
    Delete,
    FutureAppend,
    Idempotent,
    Pause,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.conditions import IsEmpty
from hraftd.node.kv.declarations import needs_time
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.requests import Ping
from hraftd.node.kv.results import result_of
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.web.openapi.schemas import SCHEMAS
from hraftd.node.web.parsing.transactions import format_result, transaction
from hraftd.node.web.responses import Refusal
from tests.gateway.batching import put
from tests.gateway.versions import GatedCluster
from tests.kv.stores import restored, stores_nothing


def append(key: str, ttl: int | None = None) -> Transaction:
    return Transaction((), (FutureAppend(key, "x", ttl),))


def write_concurrently(at: str, know_of_old_member: str) -> dict[str, Any]:
    """Send six new writes and three old ones to one node, at the same moment."""
    cluster = GatedCluster()
    cluster.setUp()
    for name, seen in cluster.seen.items():
        seen.update(dict.fromkeys("abc", NEWEST_VERSION))
        if name in know_of_old_member:
            seen["c"] = NEWEST_VERSION - 1
    for number in range(6):
        token = f"token{number}" if number % 2 else None
        cluster.submit(
            append(f"new{number}", 60_000 if number == 5 else None), token, at
        )
    for write in (put("plain"), put("expiring", ttl=60_000), Delete("gone")):
        cluster.submit(write, at=at)
    outcomes = cluster.finish()
    group = cluster.group
    group.ticks(8)
    return {
        "statuses": [getattr(each, "status", 200) for each in outcomes],
        "messages": [*{each.message for each in outcomes if hasattr(each, "status")}],
        "forwarded": [
            command_version(each.command) for each in group.sent_by(at, ClientRequest)
        ],
        "log": [
            entry.payload.hex()
            for _, entries, _ in group.disk("a").saves
            for entry in entries
            if isinstance(entry.payload, bytes)
        ],
        "keys": [key for key, _ in group.stores["c"].records("", "")],
        "required": [gate.required for gate in cluster.gates.values()],
    }


COMMANDS = {
    "operation": append("k"),
    "else branch": Transaction((), (), (FutureAppend("k", "x", None),)),
    "condition": Transaction((IsEmpty("k"),), (Delete("k"),)),
    "idempotent": Idempotent("t", append("k")),
    "envelopes": Timestamped(1, Idempotent("t", append("k", 5))),
    "batch": Batch((BatchedWrite(Delete("l")), BatchedWrite(append("k"))), 9),
    "long": Transaction((), tuple(FutureAppend(f"k{n}", "x", None) for n in range(50))),
    "etcd": Timestamped(1, EtcdCommand.of(Ping())),
    "command": Pause(7),
}


def describe(command: Any) -> dict[str, Any]:
    encoded = encode_command(command)
    store = KeyValueStore(Tuning(many_keys=50))
    steps = store.apply_in_steps(1, encoded)
    if steps is None:
        store.apply(1, encoded)
    else:
        run_to_completion(steps)
    return {
        "encoded": encoded.hex(),
        "encoded in steps": run_to_completion(encode_in_steps(command)).hex(),
        "round trips": decode_command(encoded) == command,
        "state version": restored(store.snapshot()).version,
        "in steps": steps is not None,
        "keys": len(store),
        "needs time": needs_time(command),
        "allowed when full": stores_nothing(encoded),
    }


def error_of(function: Any, argument: object) -> str | None:
    try:
        function(argument)
    except CodecError as error:
        return str(error)
    return None


def count_over_http() -> dict[str, Any]:
    """Parse requests with the operation ``count``, and respond to the valid one."""

    def parse(request: object) -> Transaction:
        return transaction(json.dumps(request).encode(), Limits())

    def refusal(operation: object) -> str | None:
        try:
            parse({"then": [operation]})
        except Refusal as error:
            return error.message
        return None

    request = {"then": [{"set": "k", "value": "xyx"}, {"count": "k", "letter": "x"}]}
    command = parse(request)
    outcome = result_of(KeyValueStore().apply(1, encode_command(command)))
    return {
        "request": request,
        "response": format_result(command, 1, outcome),
        "too long": refusal({"count": "k", "letter": "xy"}),
        "incomplete": refusal({"count": "k"}),
        "schemas": SCHEMAS,
    }


def main() -> None:
    marked = encode_command(COMMANDS["batch"])
    old_batch = encode_command(Batch((BatchedWrite(Delete("l")),), 9))
    report = {
        "leader": write_concurrently("a", "ab"),
        "follower": write_concurrently("b", "b"),
        "forwarded": write_concurrently("b", "a"),
        "upgraded": write_concurrently("b", ""),
        "http": count_over_http(),
        "commands": {name: describe(each) for name, each in COMMANDS.items()},
        "errors": {
            "unmarked": error_of(decode_command, marked[2:]),
            "needlessly marked": error_of(decode_command, marked[:2] + old_batch),
            "unknown letter": error_of(decode_command, marked[:2] + b"?"),
            "invalid field": error_of(encode_command, append("k", 0)),
            "huge number": error_of(encode_command, append("k", 2**64)),
            "surrogate": error_of(encode_command, append("\ud800")),
        },
    }
    json.dump(report, sys.stdout)


if __name__ == "__main__":
    main()
