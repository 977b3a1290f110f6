"""Tests of a node that has etcd's flags or data."""
