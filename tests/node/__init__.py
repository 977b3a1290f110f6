"""Tests of a node's process: options, startup, joining and recovery."""
