"""
etcd and hraftd get the same requests, and give the same answers and watch events.

``python -m tests.tools.seeds tests/integration/test_etcd_differential.py`` tries other
seeds.
"""

from collections import Counter
from random import Random
from typing import TYPE_CHECKING

import pytest

from tests.integration.etcd_fixtures import EVERYTHING, etcd_port, needs_etcd, pair
from tests.tools.grpc_codes import Code
from tests.tools.seeds import SEED

from .etcd_requests import Generator

if TYPE_CHECKING:
    from .etcd_pair import Pair

__all__ = ["etcd_port", "pair"]

pytestmark = [pytest.mark.release, needs_etcd]

#: The size of a run. Each watch lasts for one round.
ROUNDS = 10
REQUESTS_PER_ROUND = 100


#: Malformed ranges that etcd's newer gateway accepts.
TOLERATED = (
    *(b'{"key": "YQ"}', b'{"key": "-_8="}'),
    *(b'{"key": "YQ==", "sort_order": "%b"}' % order for order in (b"1", b"ascend")),
)

#: Both servers refuse these ranges, with different messages.
MALFORMED = (
    *TOLERATED,
    *(b"{", b"[]", b'{"key": 1}'),
    *(
        b'{"key": "YQ==", %b}' % field
        for field in (
            *(
                b'"limit": 1.5',
                b'"limit": ""',
                b'"limit": true',
                b'"limit": %d' % 2**63,
            ),
            b'"keys_only": []',
        )
    ),
)

_A = {"key": "YQ=="}
_PUT_B = {"request_put": {"key": "Yg=="}}
_DELETE_B = {"request_delete_range": {"key": "Yg=="}}
_DELETE_ALL = {"request_delete_range": {**_A, "range_end": "AA=="}}
_NESTED = [{"request_txn": {"success": [each]}} for each in (_PUT_B, _DELETE_B)]

#: Differences that etcd's newer gateway does not have, in the format of the next table.
OLD_GATEWAY_ONLY = (
    ("kv/range", {"key": [97]}, 200, 400),
    ("kv/range", {**_A, "limit": 1.0}, 400, 200),
    ("kv/txn", {"success": [_PUT_B | _DELETE_B]}, 200, 400),
)

#: Differences that ``docs/reference/etcd.rst`` lists, with the statuses of etcd and
#: hraftd.
DOCUMENTED = (
    ("kv/range", {**_A, "sort_order": 7}, 200, 400),
    ("kv/range", {**_A, "keys_only": "true"}, 400, 200),
    ("kv/txn", {"success": [_PUT_B, _DELETE_ALL]}, 200, 400),
    ("kv/txn", {"success": _NESTED}, 200, 400),
    ("kv/txn", {"compare": [_A] * 129}, 400, 200),
    ("kv/txn", {"success": [{"request_range": {**_A, "revision": -1}}]}, 400, 200),
    ("lease/grant", {"TTL": 9 * 10**9}, 200, 400),
    ("kv/lease/grant", {"TTL": 3600}, 404, 200),
    ("kv/unknown", {}, 404, 501),
)


@pytest.mark.parametrize("run", range(3))
def test_random_requests_get_the_same_responses_as_from_etcd(
    pair: Pair, run: int
) -> None:
    random = Random(f"{SEED}/{run}")
    generator = Generator(random)
    errors: Counter[str | None] = Counter()
    events = 0
    for _ in range(ROUNDS):
        watches = [pair.watch(EVERYTHING)]
        for number in range(REQUESTS_PER_ROUND):
            generator.revision = pair.revisions.current
            if number % 10 == 0:
                generator.recent = pair.compare("kv/range", EVERYTHING).get("kvs", [])
            if random.random() < 0.08:
                watches.append(pair.watch(generator.watch()))
            errors[pair.compare(*generator.request()).get("message")] += 1
        events += sum(map(pair.compare_events, watches))
        generator.revision = pair.revisions.current
        pair.compare("kv/compaction", generator.compaction())
        if generator.compacted > 1:
            pair.compare_cancellation(pair.watch(generator.compacted_watch()))
    # Agreement means little if most requests are refused, or none is.
    assert errors[None] > errors.total() / 2
    assert len(errors) > 6
    assert errors["etcdserver: mvcc: required revision has been compacted"]
    assert events > 500


def test_error_responses_match_etcd_except_for_documented_differences(
    pair: Pair,
) -> None:
    """If one of the differences is gone, remove it from the documentation too."""
    pair.compare("kv/put", {"key": b"a"})
    pair.compare("kv/compaction", {"revision": 1})
    servers = pair.etcd, pair.hraftd
    for body in MALFORMED:
        for server in servers:
            answer = server.ask("POST", "/v3/kv/range", body)
            if server is pair.etcd and pair.has_new_gateway and body in TOLERATED:
                assert answer.status == 200, body
            else:
                assert (answer.status, answer.content["code"]) == (
                    400,
                    Code.INVALID_ARGUMENT,
                ), body
    by_gateway = [
        (path, fields, ours if pair.has_new_gateway else theirs, ours)
        for path, fields, theirs, ours in OLD_GATEWAY_ONLY
    ]
    for path, fields, *expected in (*DOCUMENTED, *by_gateway):
        statuses = [each.ask("POST", f"/v3/{path}", fields).status for each in servers]
        assert statuses == expected, (path, fields)
