"""
Backs up and restores the whole state of a cluster.

:mod:`.streaming` does both, in the format of :mod:`hraftd.common.backup_format`.
:mod:`.restore_quota` refuses a restore that has no room, and :mod:`.stale_uploads`
drops an abandoned one. :mod:`.redaction` keeps secrets out of a backup, :mod:`.origin`
recognizes an unrelated cluster's backup, and :mod:`.left_out` reports the keys that do
not come back. :mod:`.contents` reads the keys in a backup for the command line.
"""
