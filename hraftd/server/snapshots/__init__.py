"""
A server's snapshots (Raft 7).

:mod:`.lifecycle` takes and restores them, :mod:`.space` decides whether they fit on the
disk, and :mod:`.preloading` decodes a leader's snapshot while it arrives.
"""
