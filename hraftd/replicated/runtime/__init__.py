"""Runs a member: sends its calls, applies the journal, and serves its reads."""
