"""A test clock for thousands of timers; Twisted's sorts all of them at each call."""

from heapq import heappop, heappush
from itertools import count

from twisted.internet.base import DelayedCall
from twisted.internet.task import Clock


class HeapClock(Clock):
    def __init__(self):
        super().__init__()
        self._heap = []
        self._order = count()

    def callLater(self, delay, function, /, *args, **kwargs):
        due = self.seconds() + delay
        call = DelayedCall(
            due, function, args, kwargs, lambda _: None, self._push, self.seconds
        )
        self._push(call)
        return call

    def getDelayedCalls(self):
        return list({call: None for *_, call in self._heap if call.active()})

    def advance(self, amount):
        self.rightNow += amount
        while self._heap and self._heap[0][0] <= self.rightNow:
            *_, call = heappop(self._heap)
            if not call.active():
                continue
            if call.getTime() > self.rightNow:
                self._push(call)
            else:
                call.called = 1
                call.func(*call.args, **call.kw)

    def _push(self, call):
        heappush(self._heap, (call.getTime(), next(self._order), call))
