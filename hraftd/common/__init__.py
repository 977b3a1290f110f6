"""
Small utilities that several packages share, and that know nothing about Raft or keys.

This file imports none of them, so that a short command loads only what it uses.
"""
