"""
What several packages share.

The modules here are small utilities that know nothing about Raft or keys. Of the two
subpackages, :mod:`.encoding` encodes entries and values for the disk and the network,
and :mod:`.overload` decides what a busy node admits.

This file imports none of the submodules, so that a short-lived command loads only those
that it uses.
"""
