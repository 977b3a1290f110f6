"""How long the tests inject faults."""

from __future__ import annotations

import os

SECONDS = float(os.environ.get("HRAFTD_FAULTS_SECONDS") or 4)
