"""
Raft on Twisted: a replicated key-value store, written to teach Raft.

PYTEST_DONT_REWRITE: this marker turns off pytest's assertion rewriting for this module.
hraftd includes a pytest plugin, so pytest would otherwise try to rewrite the module,
and would warn whenever a program has imported hraftd before calling ``pytest.main``.
"""

__version__ = "0.9.0.dev0"
