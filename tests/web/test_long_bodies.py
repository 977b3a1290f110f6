"""Long bodies are parsed in steps, and other requests are served in between."""

import json

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraftd.common.steps import STEP_DELAY_SECONDS
from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.gateway.limits import Limits
from hraftd.node.web.parsing.bodies import pairs, pairs_in_steps
from hraftd.node.web.responses import Refusal
from tests.web import Browser, OneNode

LIMITS = Limits(max_pairs=9, max_key_bytes=6)
LARGE_BYTES = 4


def outcome_of(body: bytes) -> tuple[object, int]:
    """Return the parsed pairs or the refusal, and the number of steps."""
    steps = pairs_in_steps(body, LIMITS, LARGE_BYTES)
    count = 0
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return end.value, count
        except Refusal as refusal:
            return (refusal.status, refusal.message), count
        count += 1


_TEXTS = st.text('a",:{}\\é \n', max_size=7)


@pytest.mark.medium
@settings(deadline=None)
@given(
    st.lists(st.tuples(_TEXTS, _TEXTS), max_size=11),
    st.sampled_from([(",", ":"), (", ", ": "), (" , ", ":")]),
    st.booleans(),
    st.text('a",:{}\\', max_size=3),
    st.integers(0, 200),
)
@example([("a", "1"), ("b", "2"), ("a", "3")], (", ", ": "), True, "", 0)
@example([("a", "1"), ("b", "2"), ("c", "3")], (", ", ": "), True, ",", 31)
@example([("a", "1"), ("b", "2")], (",", ":"), True, ",", 16)
def test_parsing_in_steps_gives_the_same_result_as_parsing_at_once(
    members: list[tuple[str, str]],
    separators: tuple[str, str],
    escaped: bool,
    more: str,
    at: int,
) -> None:
    comma, colon = separators
    text = comma.join(
        json.dumps(key, ensure_ascii=escaped) + colon + json.dumps(value)
        for key, value in members
    )
    text = "{" + text + "}"
    body = (text[:at] + more + text[at:]).encode()
    expected: object
    try:
        expected = pairs(body, LIMITS, LARGE_BYTES)
    except Refusal as refusal:
        expected = refusal.status, refusal.message
    assert outcome_of(body)[0] == expected


@pytest.mark.medium
def test_each_step_parses_only_a_small_part_of_the_body() -> None:
    most = Limits()
    for value in ("x", 'a", "b": "', "\\", "é\n"):
        body = json.dumps({f"{number}": value for number in range(50_000)}).encode()
        steps = pairs_in_steps(body, most)
        assert sum(1 for _ in steps) > len(body) / DEFAULT_TUNING.large_body_bytes / 4


class RouteTests(SynchronousTestCase):
    @pytest.mark.medium
    def test_other_requests_are_served_while_a_long_body_is_parsed(self) -> None:
        """They are also served while its entry is being applied."""
        clock = Clock()
        node = OneNode(clock)
        browser = Browser(node.site, clock)
        body = json.dumps({f"{number:06}": "v" for number in range(20_000)}).encode()
        operations = [{"delete": f"{number:06}"} for number in range(10_000)]
        transaction = json.dumps({"then": operations}).encode()
        for path, content in (
            ("/key", body),
            ("/key?ttl=5", body),
            ("/txn", transaction),
        ):
            long = browser.start("POST", path, content)
            served = 0
            while not long.called:
                health = browser.start("GET", "/healthz")
                # The request may have to wait for a time slice.
                browser.network.settle()
                assert self.successResultOf(health).code == 200
                served += 1
                clock.advance(STEP_DELAY_SECONDS if served % 2 else 0.001)
            assert self.successResultOf(long).code == 200
            assert served > 10

    def test_long_body_gets_503_when_the_queue_is_full(self) -> None:
        clock = Clock()
        node = OneNode(clock, tuning=Tuning(unparsed_bytes=1))
        browser = Browser(node.site, clock)
        node.site.write_queue.has_room = False
        body = json.dumps({f"{number:06}": "v" for number in range(20_000)}).encode()
        answer = self.successResultOf(browser.start("POST", "/key", body))
        assert answer.code == 503
        assert answer.headers["Retry-After"] == "1"
        assert answer.json == {
            "error": "too many requests are already waiting; try again",
            "code": "overloaded",
        }

    def test_long_body_is_discarded_when_the_client_disconnects(self) -> None:
        clock = Clock()
        node = OneNode(clock)
        browser = Browser(node.site, clock)
        body = json.dumps({f"{number:06}": "v" for number in range(20_000)}).encode()
        answer = browser.start("POST", "/key", body)
        answer.cancel()
        browser.network.settle()
        self.failureResultOf(answer)
        for _ in range(100):
            clock.advance(0.001)
        assert len(node.store) == 0
