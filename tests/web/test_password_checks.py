"""Logins that wait for the other attempts from their address."""

from traceback import walk_stack
from types import SimpleNamespace

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import Clock

from hraftd.errors import Overloaded
from hraftd.node.web.access.login_throttle import FIRST
from hraftd.node.web.access.password_checks import Login, PasswordChecks


def test_full_hashing_queue_refuses_waiting_logins_without_recursion() -> None:
    clock, running, depths, refusals = Clock(), [], [], []

    def run(*_: object) -> Deferred[bool]:
        if len(running) < FIRST:
            running.append(Deferred())
            return running[-1]
        depths.append(len(list(walk_stack(None))))
        return fail(Overloaded("the queue is full"))

    checks = PasswordChecks(lambda _: "hash", SimpleNamespace(run=run), clock)
    waiting = 6 * FIRST
    for number in range(FIRST + waiting):
        verifying = checks.verify(Login(f"user{number}", b"password"), "address")
        Deferred.fromCoroutine(verifying).addErrback(refusals.append)
    for hashing in running:
        hashing.callback(True)
    clock.advance(0)
    assert [it.type for it in refusals] == [Overloaded] * waiting
    assert max(depths) - min(depths) < FIRST
