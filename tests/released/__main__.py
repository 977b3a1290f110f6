"""Checks that released interfaces still work: ``python -m tests.released``."""

import sys
from pathlib import Path

import pytest

if __name__ == "__main__":
    sys.exit(pytest.main([str(Path(__file__).parent), "-m", "slow or not slow", "-v"]))
