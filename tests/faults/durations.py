"""How long the tests inject faults."""

import os

SECONDS = float(os.environ.get("HRAFTD_FAULTS_SECONDS") or 4)
