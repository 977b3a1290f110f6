"""
Small utilities that several packages share, and that know nothing about Raft or keys.

This file imports none of the submodules, so that a short-lived command loads only those
that it uses.
"""
