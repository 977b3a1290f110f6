"""Tests of a node's logs."""
