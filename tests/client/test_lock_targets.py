"""When a request for a slot lists the slots, and which limit it then expects."""

from types import SimpleNamespace

import pytest

from hraftd.client import Absent, HasValue, VersionedValue
from hraftd.client.locking.removal import LIMIT_VALUE_PREFIX
from hraftd.client.locking.targets import Limits, Slots
from tests.client.real_world import RealWorld, record_requests

pytestmark = pytest.mark.medium

LIMITS = Limits(2, previous=3)
OWN_LIMITS, OLD_LIMITS = (
    f"{LIMIT_VALUE_PREFIX}{LIMITS}",
    f"{LIMIT_VALUE_PREFIX}{Limits(3)}",
)
SLOTS = "job/slots/0", "job/slots/1"


class Request(RealWorld):
    """A request whose attempts are never sent; the test says what they find."""

    transport = "sockets"

    def __init__(self, held=()):
        super().__init__()
        keys = dict.fromkeys([*held, "k"], "")
        self.index = self.result_of(self.other.set_all(keys, ttl=600))
        self.slots = Slots(self.client, "job", LIMITS)
        self._requests = record_requests(self.client)

    def prepare(self):
        """Prepare an attempt, and return whether that has listed the slots."""
        self._requests.clear()
        self.result_of(self.slots.prepare("value", 1))
        return bool(self._requests)

    def find(self, limits):
        found = limits and VersionedValue(limits, 1)
        self.slots.record_reads(SimpleNamespace(results=[found]))


def suggest(slots):
    slots.suggest(SLOTS[slots.key == SLOTS[0]])


@pytest.mark.parametrize("hint", [suggest, Slots.keep_choice])
@pytest.mark.parametrize("answered", [0, 1])
def test_attempt_after_an_unanswered_one_lists_and_keeps_to_its_slot(answered, hint):
    request = Request()
    for _ in range(answered):
        request.prepare()
        request.find(OWN_LIMITS)
    request.prepare()
    key = request.slots.key
    hint(request.slots)
    assert request.prepare()
    assert request.slots.key == key


@pytest.mark.parametrize("hint", [suggest, Slots.keep_choice])
@pytest.mark.parametrize("limits", [OWN_LIMITS, OLD_LIMITS, None])
def test_hint_saves_one_listing_if_the_limit_is_agreed_on(limits, hint):
    request = Request()
    request.prepare()
    request.find(limits)
    hint(request.slots)
    assert request.prepare() == (limits != OWN_LIMITS)
    request.find(limits)
    assert request.prepare()


def test_only_a_listing_shows_that_all_slots_are_held():
    request, holder = Request(SLOTS), VersionedValue("another", 1)
    request.prepare()
    request.find(OWN_LIMITS)
    assert request.result_of(request.slots.is_conclusive(holder, 1, is_last=False))
    # A slot may have been released between the listing and the attempt.
    assert request.slots.as_of(request.index + 5) == request.index
    suggest(request.slots)
    request.prepare()
    assert not request.result_of(request.slots.is_conclusive(holder, 1, is_last=False))


def test_request_that_has_listed_nothing_watches_from_its_attempt():
    assert Request().slots.as_of(5) == 5


@pytest.mark.parametrize(
    ("held", "findings", "expected"),
    [
        ((), [], None),
        (SLOTS[:1], [], OWN_LIMITS),
        (SLOTS[:1], [None], None),
        (SLOTS[:1], [None, None], OWN_LIMITS),
        (SLOTS[:1], [OLD_LIMITS], OLD_LIMITS),
        (SLOTS[:1], [OLD_LIMITS, OLD_LIMITS], OLD_LIMITS),
    ],
)
def test_holder_is_assumed_to_have_set_the_limit_key_unless_that_has_just_proved_wrong(
    held, findings, expected
):
    request = Request(held)
    for limits in findings:
        request.prepare()
        request.find(limits)
    request.prepare()
    condition = HasValue("job", expected) if expected else Absent("job")
    assert request.slots.conditions() == [condition]


@pytest.mark.parametrize(
    ("holder", "reach"), [("a (limit 1)", 1), ("a (limit 3)", 2), ("(no limit)", 2)]
)
def test_waiter_competes_for_the_slots_below_both_limits(holder, reach):
    assert Request().slots.reach_of(holder) == reach
