"""Tests of :mod:`hraftd.overload`."""
