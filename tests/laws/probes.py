"""Probes, which fail a law that no longer reaches the situations that it claims."""

from collections import Counter
from contextlib import contextmanager
from unittest.mock import patch


class Probes:
    """Counts situations. Each that has been named must occur at least once."""

    def __init__(self):
        self._counts, self._patches = Counter(), []

    def record(self, situation, is_reached):
        self._counts[situation] += bool(is_reached)

    def watch(self, owner, method, situations):
        """
        Look for situations at the start of each call of a method.

        :param situations: a test for each name, which takes the positional arguments.
        """
        original = getattr(owner, method)

        def probed(*arguments, **keywords):
            for situation, test in situations.items():
                self.record(situation, test(*arguments))
            return original(*arguments, **keywords)

        self._counts.update(dict.fromkeys(situations, 0))
        self._patches.append(patch.object(owner, method, probed))
        self._patches[-1].start()

    def stop(self):
        for each in reversed(self._patches):
            each.stop()

    def missed(self):
        return [situation for situation, count in self._counts.items() if not count]


@contextmanager
def probing():
    """Provide probes, and check them unless the law itself has failed."""
    probes = Probes()
    try:
        yield probes
    finally:
        probes.stop()
    assert not probes.missed(), f"the law never reached: {probes.missed()}"
