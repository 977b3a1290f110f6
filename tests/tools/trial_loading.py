"""
Checks that trial can load every test, without running them: see ``.ci/run trial``.

Trial's own ``--dry-run`` reports a module that it cannot import as a success.
"""

from twisted.trial.runner import ErrorHolder, TestLoader
from twisted.trial.unittest import SynchronousTestCase


class TestLoading(SynchronousTestCase):
    def test_every_module_is_loaded(self) -> None:
        suites, errors = [TestLoader().loadByName("tests", recurse=True)], []
        while suites:
            for each in suites.pop():
                if isinstance(each, ErrorHolder):
                    errors.append(each)
                elif hasattr(each, "addTest"):
                    suites.append(each)
        assert errors == [], errors
