"""
Keeps a node within its memory, disk space and file descriptors.

:mod:`.quota_monitor` and :mod:`.budgets` adapt it to its :mod:`.memory`.
:mod:`.disk_space` monitors the disk, and :mod:`.fd_limits` limits the connections.
:mod:`.collector` frees reference cycles.
"""
