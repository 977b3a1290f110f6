"""Tests of the requests that a node serves, independent of the protocol."""
