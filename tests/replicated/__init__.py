"""Tests of hraftd.replicated."""
