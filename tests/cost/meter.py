"""Counts the lines of hraftd that run, which is the same on any machine."""

import sys
from pathlib import Path

from attrs import define

import hraftd

_PACKAGE = Path(hraftd.__file__).parent

#: These play the world around a node, and call it as a reactor would.
_SURROUNDINGS = str(_PACKAGE / "simulator"), str(_PACKAGE / "testing" / "testbed")
_PRODUCT = str(_PACKAGE)


@define
class Meter:
    """
    Counts work inside a ``with`` block.

    A loop within a built-in function, such as ``sorted``, counts as only one line.
    """

    total: int = 0
    #: The most lines that ran between a call into hraftd and its return.
    longest_turn: int = 0
    _depth: int = 0
    _turn_began: int = 0
    _previous: object = None

    def __enter__(self):
        self._previous = sys.gettrace()
        sys.settrace(self._on_call)
        return self

    def __exit__(self, *_):
        sys.settrace(self._previous)

    def _on_call(self, frame, event, argument):
        file = frame.f_code.co_filename
        if not file.startswith(_PRODUCT) or file.startswith(_SURROUNDINGS):
            return None
        if not self._depth:
            self._turn_began = self.total
        self._depth += 1
        return self._on_event

    def _on_event(self, frame, event, argument):
        if event == "line":
            self.total += 1
        elif event == "return":
            self._depth -= 1
            self.longest_turn = max(self.longest_turn, self.total - self._turn_began)
        return self._on_event
