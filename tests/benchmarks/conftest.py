"""Leaves out these tests where the benchmarks cannot run: they need Linux."""

import sys

collect_ignore_glob = [] if sys.platform == "linux" else ["test_*.py"]
