"""Raft on Twisted: a replicated key-value store, and Raft to learn from."""

__version__ = "0.4.0.dev0"
