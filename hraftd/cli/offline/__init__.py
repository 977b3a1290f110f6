"""
The commands that work on files instead of a running cluster.

:mod:`.security` writes the security directory, and :mod:`.recover` changes the data of
a stopped node, once :mod:`.member_probe` has asked the others. :mod:`.members_file`
reads the list of its new members. :mod:`.backups` reads a backup file.
"""
