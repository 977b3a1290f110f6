"""``HRAFTD_FAST_LANE=0 pytest tests/web`` tests the API without the fast lane."""

from __future__ import annotations

import os

from hraftd.web.site import HttpSite

if os.environ.get("HRAFTD_FAST_LANE") == "0":
    HttpSite.__init__.__kwdefaults__["fast_lane"] = False
    # This module tests the fast lane itself.
    collect_ignore = ["test_fast_lane.py"]
