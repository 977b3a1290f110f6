"""A field of an argument can be removed if, and only if, no call has set it."""

from dataclasses import field, make_dataclass
from decimal import Decimal
from functools import partial
from typing import NotRequired, TypedDict

import pytest
from msgspec import defstruct

from hraftd.replicated import Unavailable
from tests.replicated.versions import assert_healthy, taking
from tests.replicated.virtual import VirtualMembers

pytestmark = pytest.mark.medium

NAME, PHONE = ("name", str), ("phone", str, "0")


def typed_dict(name, fields):
    return TypedDict(name, {n: NotRequired[t] if rest else t for n, t, *rest in fields})


array = partial(defstruct, array_like=True)
kinds = pytest.mark.parametrize(
    "define", [make_dataclass, typed_dict, array, partial(defstruct, tag=True)]
)


@kinds
@pytest.mark.parametrize("ending", ["stop", "kill"])
@pytest.mark.parametrize("given", [{}, {"phone": "1"}])
def test_removal_is_refused_once_a_call_has_set_the_field(define, ending, given):
    wide, narrow = define("Guest", [NAME, PHONE]), define("Guest", [NAME])
    cluster = VirtualMembers(taking(dict[int, list[wide]]), "a")
    cluster.call("a", "take", {1: [wide(name="x"), wide(name="y", **given)]})
    getattr(cluster, ending)("a")
    cluster.restart("a", taking(dict[int, list[narrow]]))
    assert bool(cluster.stopped) == bool(given)


@kinds
def test_only_calls_that_set_the_field_wait_during_its_removal(define):
    wide, narrow = define("Guest", [NAME, PHONE]), define("Guest", [NAME])
    cluster = VirtualMembers(taking(wide))
    cluster.call("b", "take", wide(name="x"))
    cluster.restart("a", taking(narrow))
    cluster.call("a", "take", narrow(name="x"))
    cluster.call("b", "take", wide(name="x"))
    with pytest.raises(Unavailable, match="phone"):
        cluster.call("b", "take", wide(name="x", phone="1"))
    assert_healthy(cluster)


@pytest.mark.parametrize("other", [("phone", Decimal, Decimal()), ("fax", str, "")])
def test_unset_field_is_not_replayed_as_another(other):
    guest = array("Guest", [NAME, PHONE])
    cluster = VirtualMembers(taking(guest), "a")
    cluster.call("a", "take", guest("x"))
    cluster.restart("a", taking(array("Guest", [NAME, other])))
    assert "already used take(x).phone" in cluster.stopped["a"]


@pytest.mark.parametrize("count", [0, 1])
def test_records_with_only_defaults_set_the_field_that_holds_them(count):
    contact = make_dataclass("Contact", [PHONE])
    contacts = "contacts", list[contact], field(default_factory=list)
    guest = make_dataclass("Guest", [NAME, contacts])
    cluster = VirtualMembers(taking(guest), "a")
    cluster.call("a", "take", guest("x", [contact()] * count))
    cluster.restart("a", taking(make_dataclass("Guest", [NAME])))
    assert len(cluster.stopped) == count
