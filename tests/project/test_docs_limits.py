"""The manual's table of limits agrees with the code."""

import re

from hraftd.cli.config_files import properties_format, toml_format, tree
from hraftd.client.transport import connection_limit, connections
from hraftd.common.encoding import nesting
from hraftd.common.tuning import DEFAULT_TUNING as TUNING
from hraftd.node.gateway.limits import Limits
from hraftd.node.kv import results
from hraftd.node.kv.etcd import checks, keys, view
from hraftd.node.web.parsing import target
from hraftd.node.web.watching import watchers
from hraftd.peers import forwarding_window
from hraftd.replicated import classes
from hraftd.replicated.encoding import values
from hraftd.replicated.journal import outcomes
from hraftd.replicated.remote import json_calls
from tests.project.pages import text_of

REQUEST = Limits()
SHARED = TUNING.shared
UNITS = {"": 1, "KiB": 1 << 10, "MiB": 1 << 20}

LIMITS = {
    "Key": [REQUEST.max_key_bytes],
    "Value": [REQUEST.max_value_bytes],
    "Request body": [REQUEST.max_body_bytes],
    "Nesting of JSON": [nesting.MAX_NESTING],
    "Keys in one write": [REQUEST.max_pairs],
    "Conditions and operations": [REQUEST.max_operations],
    "Values that a transaction reads": [results.MAX_RESULT_BYTES],
    "Page of a listing": [target.MAX_PAGE_KEYS, TUNING.listing_bytes],
    "Changes": [TUNING.history_changes, TUNING.history_bytes],
    "Previous values": [TUNING.undo_bytes],
    "Unfinished listings": [TUNING.pinned_listings, TUNING.backlog_bytes],
    "Lasting history": [SHARED.lasting_bytes],
    "Kept prefixes": [SHARED.lasting_prefixes],
    "Names of deleted keys": [TUNING.deletion_bytes],
    "Idempotency keys": [SHARED.idempotency_keys, SHARED.idempotency_bytes],
    "Pending writes": [TUNING.pending_proposals, TUNING.pending_bytes],
    "Pending reads": [TUNING.pending_reads],
    "Forwarded requests": [
        forwarding_window.MAX_FORWARDED,
        forwarding_window.MAX_FORWARDED_BYTES,
    ],
    "Partly received request bodies": [TUNING.arriving_bytes],
    "Bodies of queued HTTP writes": [TUNING.unparsed_bytes],
    "Unsent responses": [TUNING.output_bytes],
    "Watchers": [watchers.MAX_WATCHERS],
    "etcd key": [REQUEST.max_key_bytes - len("etcd/key/")],
    "Nesting of transactions": [checks.MAX_NESTING],
    "Response to a read": [TUNING.output_bytes * 3 // 4],
    "Response to a write": [view.MAX_RESPONSE_BYTES],
    "Keys examined by a read": [view.MAX_EXAMINED_BY_READ],
    "Keys examined by a write": [view.MAX_EXAMINED_BY_WRITE],
    "Sorted or filtered range": [keys.MAX_SORTED],
    "Watches of a node": [TUNING.stream_bytes],
    "Concurrent calls to a node": [connection_limit.MAX_IN_FLIGHT],
    "Response": [connections.MAX_ANSWER_BYTES],
    "Arguments of a call": [classes.MAX_ARGUMENT_BYTES],
    "Nesting of values": [values.MAX_DEPTH],
    "Values in a remote call": [json_calls.MAX_VALUES],
    "Result of a remote call": [outcomes.MAX_RESULT_BYTES],
    "Remembered remote calls": [SHARED.remembered_calls],
    "Remembered results": [TUNING.outcome_bytes],
    "File": [tree.MAX_SIZE],
    "``.properties`` file": [properties_format.MAX_CHARACTERS],
    "TOML file": [toml_format.MAX_CHARACTERS],
    "Names and values in a file": [tree.MAX_NODES],
    "Nesting in a file": [tree.MAX_DEPTH],
}


def documented(what: str) -> list[int]:
    """Return the figures in a row of the table, with sizes in bytes."""
    row = rf"^{re.escape(what)}  +(.+?)(?:  |$)"
    [cell] = re.findall(row, text_of("docs/reference/limits.rst"), re.M)
    figures = re.findall(r"([\d,]+) ?([KM]iB)?", cell)
    return [int(number.replace(",", "")) * UNITS[unit] for number, unit in figures]


def test_documented_limits_match_the_code() -> None:
    assert {what: documented(what) for what in LIMITS} == LIMITS


def test_documented_grpc_limits_match_the_code() -> None:
    from hraftd.node.etcd_api.grpc import connection, http2

    limits = {
        "Open calls of a node": [TUNING.stream_bytes],
        "Open calls of a new connection": [
            connection.MAX_UNTRUSTED_STREAMS,
            connection.MAX_UNTRUSTED_BYTES,
        ],
        "Headers of a call": [http2.MAX_HEADER_BYTES],
    }
    assert {what: documented(what) for what in limits} == limits
