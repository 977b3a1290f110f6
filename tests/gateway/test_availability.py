"""
What every route and etcd method answers in every condition of a node.

The routes, the methods and the obstacles come from the product, and the answers from
:data:`TABLE`. So a new one fails these tests until someone has decided its answers.
"""

import re
import weakref
from unittest.mock import patch

import pytest

from hraftd.errors import Stopped
from hraftd.node.etcd_api.grpc.shortcuts import Shortcuts
from hraftd.node.etcd_api.protocol import HEALTH_CHECK, HEALTH_WATCH
from hraftd.node.gateway import availability
from hraftd.node.web.root import _ETCD_PATHS, APIS, Root
from hraftd.server.requests.refusals import Refusal, refusal_of
from tests.gateway.conditions import GRPC_NAMES, NodeInCondition, Outcome
from tests.gateway.request_table import CONDITIONS, ask, rows

pytestmark = pytest.mark.medium


#: The table's letters: the words of a refusal, and the error codes that it may have.
#: Besides these, a dot means that the request is served, and a dash that it waits.
REASONS = {
    "o": ("differs from the majority's", "stale"),
    "b": ("not caught up since it started", "stale"),
    "g": ("has been lagging for too long", "stale"),
    "d": ("behind the leader, because its disk is full", "stale"),
    "n": ("the snapshot needs", "not_ready"),
    "w": ("cannot connect to its Raft port", "no_leader"),
    "z": ("its data is out of date", "stale"),
    "m": ("not a member of the|not joined a cluster|still joining", "not_member"),
    "r": ("was removed from", "not_member no_leader"),
    "f": ("still forming", "not_ready no_leader"),
    "e": ("before any log entry", "not_ready"),
    "h": ("disk is hung", "disk_stalled not_ready"),
    "s": ("is stopping|has failed", "stopping no_leader"),
    "l": ("no leader|a leader|member to catch up", "no_leader"),
    "u": ("may or may not", "outcome_unknown"),
    "x": ("NOT_SERVING", ""),
}


def is_as_expected(outcome: Outcome | None, letter: str) -> bool:
    if outcome is None or not outcome.is_refused:
        return letter == ("." if outcome else "-")
    words, codes = REASONS.get(letter, ("(?!)", ""))
    if alarm := re.search("ALARM (CORRUPT|NOSPACE)", outcome.text):
        return letter == {"CORRUPT": "o", "NOSPACE": "d"}[alarm[1]]
    if outcome.text == "etcdserver: no leader" or "RAFT NO LEADER" in outcome.text:
        # etcd's clients need these words instead of the reason.
        return "no_leader" in codes
    code = re.search(r'"code": ?"(\w+)"', outcome.text)
    return bool(re.search(words, outcome.text)) and (not code or code[1] in codes)


@pytest.mark.parametrize("has_fast_paths", [True, False], ids=["fast", "plain"])
@pytest.mark.parametrize("condition", CONDITIONS)
def test_answers_match_the_table(condition: str, has_fast_paths: bool) -> None:
    name, cause, obstacles = CONDITIONS[condition]
    node = NodeInCondition(name, has_fast_paths=has_fast_paths)
    node.outcomes([node.send("POST /v3/election/campaign", '{"name": "ZQ=="}')])
    if has_fast_paths:
        # Whatever the fast paths remember must not outlast the node's health.
        ask(node, "/key|/kv/|/lease/|/call|/query")
    cause(node)
    for obstacle in obstacles.split():
        assert getattr(availability, obstacle)(node.server) is not None

    column = list(CONDITIONS).index(condition)
    expected = {request: letters[column] for request, letters in rows()}
    # A restore would disturb the other requests, so it comes last. A backup that asks
    # the leader would find the node still sending an older snapshot to the others.
    outcomes = ask(node, "/backup$")
    outcomes |= ask(node, "^(?!POST /restore|GET /backup$)") | ask(node, "/restore")
    surprises = [
        f"{request} by {protocol}: not {expected[request]!r}, but {outcome}"
        for (request, protocol), outcome in outcomes.items()
        if not is_as_expected(outcome, expected[request])
    ]
    assert not surprises, "\n".join(surprises)


@pytest.mark.parametrize("condition", CONDITIONS)
def test_client_that_reads_and_then_watches_never_spins(condition: str) -> None:
    """Patroni pauses after a failed read, but not after a failed watch."""
    name, cause, _ = CONDITIONS[condition]
    node = NodeInCondition(name, has_fast_paths=True)
    cause(node)
    body = '{"key": "YQ==", "serializable": true}'
    [read] = node.outcomes([node.send("POST /v3/kv/range", body)])
    watch = node.send("POST /v3/watch", '{"create_request": {"key": "YQ=="}}')
    node.clock.pump([0.25] * 4)
    outcome = watch()
    assert read is None or read.is_refused or not (outcome and outcome.is_refused)


def test_table_has_every_route_and_method() -> None:
    listed = {tuple(request.split("?")[0].split()[:2]) for request, _ in rows()}
    for api in APIS:
        for rule in api.app.url_map.iter_rules():
            pattern = rule.rule.replace("<segment>", "[^/]+")
            methods = {it for it, path in listed if re.fullmatch(pattern, path)}
            assert methods >= rule.methods - {"HEAD"}, rule
    etcd = NodeInCondition("a", has_fast_paths=False).site.root.etcd
    assert listed >= {
        *(("GET", path.decode()) for path in _ETCD_PATHS),
        *(("POST", f"/v3/{name}") for name in etcd.methods),
        *(("GRPC", path.decode()) for path in (HEALTH_CHECK, HEALTH_WATCH)),
    }
    assert {path for _, path in listed} >= GRPC_NAMES.keys()


@pytest.mark.medium
def test_node_that_is_far_behind_names_the_parameter_that_gets_an_answer() -> None:
    node = NodeInCondition("b", has_fast_paths=True)
    node.fill_disk_for_long()
    targets = "GET /key/k", "GET /key/k?level=local&freshness=1h"
    refused, served = node.outcomes([node.send(it, "") for it in targets])
    assert "set freshness" in refused.text
    assert not served.is_refused


def test_every_obstacle_has_a_condition() -> None:
    covered = {name for *_, names in CONDITIONS.values() for name in names.split()}
    assert {
        it.__name__ for row in availability._RULES.values() for it in row
    } == covered


@pytest.mark.parametrize("has_fast_paths", [True, False], ids=["fast", "plain"])
def test_fast_paths_are_taken_if_and_only_if_enabled(has_fast_paths: bool) -> None:
    node = NodeInCondition("a", has_fast_paths=has_fast_paths)
    with (
        patch.object(
            Shortcuts, "_add", autospec=True, side_effect=Shortcuts._add
        ) as add,
        patch.object(Root, "render", autospec=True, side_effect=Root.render) as render,
    ):
        ask(node, "/key|/kv/")
    shortcuts = {call.args[1].method.name for call in add.call_args_list}
    assert shortcuts == ({"kv/range", "kv/put", "kv/txn"} if has_fast_paths else set())
    assert render.called is not has_fast_paths


def test_refusal_is_freed_without_the_cycle_collector() -> None:
    """Its traceback holds the frames of the request."""
    with patch.object(availability, "refusal", lambda *_: refusal_of(Stopped())):
        try:
            availability.require(None, availability.Need.CONSENSUS)
        except Refusal as error:
            reference = weakref.ref(error)
    assert reference() is None
