"""Tests of real nodes, each in its own process, on loopback."""
