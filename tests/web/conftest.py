"""``HRAFTD_FAST_PATH=0 pytest tests/web`` tests the API without the fast path."""

import os

from tests.tools.sites import DEFAULT_OPTIONS

if os.environ.get("HRAFTD_FAST_PATH") == "0":
    DEFAULT_OPTIONS["fast_path"] = False
    # This module tests the fast path itself.
    collect_ignore = ["test_fast_path.py"]
