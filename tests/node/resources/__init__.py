"""Tests of a node's limits on memory, data and file descriptors."""
