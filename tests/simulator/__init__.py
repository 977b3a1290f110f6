"""Tests of :mod:`hraftd.simulator`, and tests that use it to check the rest."""
