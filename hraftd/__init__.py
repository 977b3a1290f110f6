"""
Raft on Twisted: a replicated key-value store, written to teach Raft.

PYTEST_DONT_REWRITE: this package has a pytest plugin, so without the marker pytest
would warn every program that imports hraftd before it calls ``pytest.main``.
"""

__version__ = "0.4.0.dev0"
