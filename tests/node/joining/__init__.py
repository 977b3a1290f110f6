"""Tests of how a node joins its cluster, and diagnoses a missing leader."""
