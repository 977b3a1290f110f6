"""Which results still have code to run, and so still need their lock."""

import asyncio
from contextlib import closing

from twisted.internet.defer import Deferred, succeed

from hraftd.client.locking.call_kinds import Kind, kind_of_result


class Job:
    def __await__(self):
        yield


class JobWithDone(Job):
    def done(self):
        raise AssertionError("only a future's done() is known to have no effect")


def test_awaitable_is_finished_only_if_it_is_a_future_with_a_result() -> None:
    with closing(asyncio.new_event_loop()) as loop:
        future, deferred = loop.create_future(), Deferred()
        futures = [future, deferred, succeed(None).addCallback(lambda _: deferred)]
        for result in (*futures, Job(), JobWithDone()):
            assert kind_of_result(result) is Kind.AWAITABLE
        future.set_result(None)
        deferred.callback(None)
        for result in futures:
            assert kind_of_result(result) is Kind.FINISHED_FUTURE
