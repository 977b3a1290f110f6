"""Throttling of failed logins, from one address and from many."""

from twisted.internet.task import Clock

from hraftd.node.web.access.login_throttle import (
    FIRST,
    LOGIN_INTERVAL_SECONDS,
    MAX_ADDRESSES,
    LoginThrottle,
)


def test_failed_logins_are_throttled_after_an_initial_burst() -> None:
    clock = Clock()
    guesses = LoginThrottle(clock)
    for _ in range(FIRST):
        assert guesses.wait("a") == 0
        assert not guesses.is_throttling
        guesses.add("a")
    assert guesses.is_throttling
    assert (guesses.wait("a"), guesses.wait("b")) == (LOGIN_INTERVAL_SECONDS, 0)
    clock.advance(LOGIN_INTERVAL_SECONDS - 0.5)
    assert guesses.wait("a") == 1
    clock.advance(0.5)
    assert guesses.wait("a") == 0
    assert not guesses.is_throttling
    guesses.add("a")
    assert guesses.wait("a") == LOGIN_INTERVAL_SECONDS
    clock.advance(FIRST * LOGIN_INTERVAL_SECONDS)
    for _ in range(FIRST):
        assert guesses.wait("a") == 0
        guesses.add("a")


def test_addresses_beyond_the_tracking_limit_share_one_throttle() -> None:
    clock = Clock()
    guesses = LoginThrottle(clock)
    answered = 0
    for number in range(3 * MAX_ADDRESSES):
        if not guesses.wait(str(number)):
            guesses.add(str(number))
            answered += 1
    assert answered == MAX_ADDRESSES + FIRST
    assert len(guesses._forgotten_at) == MAX_ADDRESSES + 1
    clock.advance(FIRST * LOGIN_INTERVAL_SECONDS)
    assert guesses.wait("another") == 0
    assert len(guesses._forgotten_at) == 0
