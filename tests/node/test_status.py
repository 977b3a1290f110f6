"""A status survives the trip through JSON, and anything can be read as a status."""

import json
from typing import Any, get_args, get_origin

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import fields, replace

from hraftd.node.status import ListedMember, NodeAddress, NodeStatus, is_status
from hraftd.node.web.openapi.schemas import SCHEMAS

pytestmark = pytest.mark.medium

NAMES = [field.name for field in fields(NodeStatus)]

#: Any JSON that Python decodes, which includes NaN and lone surrogates.
TEXT = st.text(st.characters(), max_size=4) | st.just("\ud800")
KEYS = TEXT | st.sampled_from([*NAMES, *ListedMember.__struct_fields__, "end"])
GARBAGE = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | TEXT,
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(KEYS, inner, max_size=3)
    ),
    max_leaves=8,
)


def values_of(kind: Any) -> st.SearchStrategy[Any]:
    """Generate values from a type alone, so that new fields are covered too."""
    if kind is str:
        return st.text(min_size=1, max_size=4)
    if kind is float:
        return st.floats(allow_nan=False, allow_infinity=False)
    if get_origin(kind) is tuple:
        return st.lists(values_of(get_args(kind)[0]), max_size=2).map(tuple)
    if get_args(kind):
        return st.one_of(map(values_of, get_args(kind)))
    if not issubclass(kind, msgspec.Struct):
        return st.from_type(kind)
    # A log contains earlier logs, which must not go on forever.
    own = (field for field in fields(kind) if kind not in get_args(field.type))
    return st.builds(kind, **{field.name: values_of(field.type) for field in own})


def with_own_log(status: NodeStatus) -> NodeStatus:
    """Make the log belong to the node, as the log in a real status does."""
    log = replace(status.log, cluster_id=status.cluster or "", is_voter=True)
    return replace(status, role="follower", log=log)


STATUSES = values_of(NodeStatus).map(with_own_log)


def sent(status: NodeStatus) -> dict[str, Any]:
    return json.loads(json.dumps(status.to_json()))


@settings(deadline=None, max_examples=50)
@given(STATUSES)
def test_status_is_read_back_unchanged(status: NodeStatus) -> None:
    assert is_status(sent(status))
    assert NodeStatus.parse(sent(status)) == status


@settings(deadline=None)
@given(GARBAGE | st.dictionaries(st.sampled_from(NAMES), GARBAGE))
def test_any_json_gives_a_status_with_the_declared_types(document: object) -> None:
    status = NodeStatus.parse(document)
    assert msgspec.convert(status.to_json(), NodeStatus).members == status.members
    assert all(member.id for member in status.members)


@settings(deadline=None, max_examples=50)
@given(STATUSES, st.sampled_from(NAMES), GARBAGE)
def test_malformed_field_does_not_affect_the_others(
    status: NodeStatus, name: str, garbage: object
) -> None:
    found = NodeStatus.parse(sent(status) | {name: garbage})
    # The log repeats the cluster and the role.
    affected = {name, "log"} if name in ("cluster", "role") else {name}
    assert replace(found, **{it: getattr(status, it) for it in affected}) == status


@pytest.mark.parametrize("garbage", [None, 1.5, [], [1], {"id": 1}])
def test_malformed_fields_count_as_missing(garbage: object) -> None:
    document = dict.fromkeys(NAMES, garbage) | {"log": None}
    assert NodeStatus.parse(document) == NodeStatus.parse({})


def test_member_with_a_malformed_field_is_still_listed() -> None:
    members = [{"id": "a", "suffrage": "voter", "http": 1}, {"id": []}]
    [member] = NodeStatus.parse({"members": members}).members
    assert member == ListedMember("a", suffrage="voter")
    assert not member.is_unstarted


@pytest.mark.parametrize("log", [{"end": [1, 2], "starts": 3}, {"\ud800": 1}])
def test_log_with_a_malformed_field_cannot_be_compared(log: object) -> None:
    assert NodeStatus.parse({"log": log}).log.is_opaque


def test_endlessly_nested_log_cannot_be_compared() -> None:
    log: dict[str, Any] = {}
    log["recovered_from"] = [log]
    assert NodeStatus.parse({"log": log}).log.is_opaque


def test_missing_and_unknown_fields_of_other_releases_are_accepted() -> None:
    document = {"me": {"id": "a", "zone": 1}, "last_log_index": 7, "unknown": {}}
    status = NodeStatus.parse(document)
    assert (status.me, status.last_log_index) == (NodeAddress("a"), 7)


def test_status_needs_only_the_fields_of_the_first_release() -> None:
    first = dict.fromkeys(["cluster", "leader", "me", "members", "role", "term"])
    assert is_status(first)
    assert not is_status({"role": "leader"})


def test_only_a_voter_can_be_unstarted() -> None:
    assert ListedMember(suffrage="voter", http="").is_unstarted
    assert not ListedMember(suffrage="nonvoter", http="").is_unstarted


def test_schema_has_the_same_fields_as_the_status() -> None:
    assert set(SCHEMAS["Status"]["properties"]) == set(NAMES)
