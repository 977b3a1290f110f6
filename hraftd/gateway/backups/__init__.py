"""
Backs up and restores the whole state of a cluster.

:mod:`.streaming` does both, in the format of :mod:`.backup_file`. :mod:`.restore_quota`
refuses a restore that has no room, and :mod:`.stale_uploads` drops an abandoned one.
"""
