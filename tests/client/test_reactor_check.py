"""The line that the client's warnings point to."""

from inspect import currentframe

from twisted.internet.defer import maybeDeferred

from hraftd.client.failover.reactor_check import calling_line


def test_calling_line_is_the_innermost_outside_the_client_and_twisted() -> None:
    assert calling_line() == (__file__, currentframe().f_lineno)
    assert maybeDeferred(calling_line).result == (__file__, currentframe().f_lineno)
