"""Runs a member: connects it to a node, sends its calls, and serves its reads."""
