"""
A size threshold is part of the tuning, so that the simulator runs on both sides of it.

Any other whole number that the server, the gateway or the store names needs a reason.
"""

import ast
import re
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

import hraftd

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.medium

PACKAGE = Path(hraftd.__file__).parent

#: Names that say that a number is not a size.
NOT_A_SIZE = re.compile(r"(SECONDS|TICKS|POLLS|TTL|VERSION|FORMAT|FACTOR)$")

#: The constants that are not tuned, by reason.
NOT_TUNED = {
    "not a size, but a code, an index or a time": """
        node.gateway.backups.streaming.MIN_JUMP
        node.gateway.gateway._USERS_RETRIES
        node.kv.etcd.leases.MAX_STEP
        node.kv.etcd.past_ranges._LONG_AGO
        node.kv.etcd.past_ranges._NEVER
        node.kv.etcd.revisions.FIRST
        node.kv.indexes.MAX_BUMPED_INDEX
        node.kv.indexes.MAY_BE_LOST
        node.kv.indexes._TOO_LONG_FOR_LUA
        node.kv.listings._NEVER
        node.kv.state.SAME_DEADLINE
        server.identity.cluster_ids.IMPORT_TERM
        server.monitoring.replica_checks._MODULUS
        server.monitoring.round_trips.BATCHES_PER_ROUND_TRIP
        server.monitoring.round_trips._POLLS_PER_PERIOD
    """,
    "a fact about a format or a kind of request": """
        node.kv.codec.authors._FIELDS
        node.kv.codec.headers.STAMP_BYTES
        node.kv.commands.DIGEST_BYTES
        node.kv.etcd.batches.MAX_PARTS
        node.kv.etcd.layout._HEAD_BYTES
        node.kv.etcd.shortcuts.MAX_PARTS
        node.kv.growth.MAX_EXPANSION
        node.kv.growth._LINE_END
        node.kv.idempotency._INDEX
        node.kv.idempotency._RESULT
        node.kv.records.INDEX_BYTES
        node.kv.records._INDEX_BITS
        node.kv.records._INDEX_MASK
        node.kv.snapshot.ITEM_HEADER_BYTES
        node.kv.ttl._DEADLINE
        node.kv.ttl._DIGITS
        server.health.COPIES_ON_DISK
    """,
    "an estimate of a cost, which is compared with a limit that is set elsewhere": """
        node.kv.codec.weights._KEYS_PER_UNIT
        node.kv.codec.weights._LEASES_PER_UNIT
        node.kv.codec.weights._LIGHT_BYTES
        node.kv.codec.weights._OPERATIONS_PER_UNIT
        node.kv.codec.weights._WRITES_PER_UNIT
        node.kv.etcd.deletions._OVERHEAD
        node.kv.etcd.leases._EVENT_BYTES
        node.kv.etcd.leases._SEEK_WORK
        node.kv.etcd.read_view._KEY_OVERHEAD
        node.kv.etcd.view.CHANGE_WORK
        node.kv.etcd.view._KEY_OVERHEAD
        node.kv.etcd.view._RANGE_WORK
        node.kv.history._OVERHEAD
        node.kv.lasting.table._CHANGE_BYTES
        node.kv.records._WIDE_HEADER_BYTES
        node.kv.undo._ENTRY_OVERHEAD
        node.kv.undo._KEY_OVERHEAD
        node.kv.state.ITEM_BYTES
        server.health._KEPT_FOR_DELETES_BYTES
        server.health._LEAST_SAVE_BYTES
        server.monitoring.slowness._BYTES_PER_SECOND
        server.snapshots.lifecycle.ENTRY_BYTES
    """,
    "a limit on input: beyond it there is only a refusal, and within it a promise": """
        node.kv.accounts.MAX_BYTES
        node.kv.accounts.MAX_ROLES
        node.kv.accounts.MAX_USERS
        node.kv.commands.MAX_IDEMPOTENCY_KEY_LENGTH
        node.kv.etcd.checks.MAX_NESTING
        node.kv.etcd.keys.MAX_SORTED
        node.kv.etcd.view.MAX_EXAMINED_BY_READ
        node.kv.etcd.view.MAX_EXAMINED_BY_WRITE
        node.kv.etcd.view.MAX_RESPONSE_BYTES
        node.kv.growth.MAX_LOCK_ITEM_BYTES
        node.kv.results.MAX_RESULT_BYTES
        server.requests.admission._SMALL_COMMAND_BYTES
        server.identity.other_clusters._MAX_ID_LENGTH
        server.raft_server.MAX_COMMAND_BYTES
    """,
    "small enough that schedules are on both sides of it": """
        node.kv.codec.sets._MIN_PAIRS_FOR_LINES
        node.kv.records._SPARE_KEYS
        node.kv.records._TABLE_BYTES_PER_KEY
        server.monitoring.slowness.SLOW_SYNCS
    """,
    "a limit on a search that only saves work, and never changes a result": """
        node.kv.lasting.table._SEARCHED_BYTES
    """,
    "the length of a table that just drops its oldest item": """
        node.gateway.backups.origin._MAX_ORIGINS
        node.gateway.etcd.roster.MAX_REMOVED
        node.gateway.timeline.KEPT
        server.membership.address_book.MAX_REPORTS
        server.identity.comparison._MAX_RECOVERIES
        server.identity.floor_table.MAX_FORMER server.identity.lineage.MAX_TERMS
        server.timers.MAX_PAUSES
    """,
}


def assigned_names(source: str) -> Iterator[str]:
    """Yield each name that a module assigns at its top level."""
    for statement in ast.parse(source).body:
        if isinstance(statement, ast.Assign | ast.AnnAssign):
            for node in ast.walk(statement):
                if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                    yield node.id


def whole_numbers() -> Iterator[str]:
    for package in ("server", "node/gateway", "node/kv"):
        for path in (PACKAGE / package).rglob("*.py"):
            parts = path.relative_to(PACKAGE).with_suffix("").parts
            module = ".".join(parts).removesuffix(".__init__")
            values = vars(import_module(f"hraftd.{module}"))
            for name in assigned_names(path.read_text(encoding="utf-8")):
                if type(values.get(name)) is int and not NOT_A_SIZE.search(name):
                    yield f"{module}.{name}"


def test_each_form_of_assignment_is_found() -> None:
    source = "A = 1; B: int = 2; C, D = 3, A"
    assert [*assigned_names(source)] == ["A", "B", "C", "D"]


def test_each_size_constant_has_a_reason_not_to_be_tuned() -> None:
    excused = {name for names in NOT_TUNED.values() for name in names.split()}
    # These are gRPC's status codes.
    found = {
        name for name in whole_numbers() if not name.startswith("node.kv.etcd.errors.")
    }
    assert not found - excused, "move it to hraftd.common.tuning, or to NOT_TUNED"
    assert not excused - found, "remove it from NOT_TUNED"
