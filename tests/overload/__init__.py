"""Tests of :mod:`hraftd.common.overload`."""
