"""Tests that the benchmarks measure what they claim. None of them tests speed."""
