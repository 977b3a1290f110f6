"""
etcd's calls for users and roles.

:mod:`.service` serves them. :mod:`.edits` says what each call reads or changes, and
:mod:`.changes` replicates a change. :mod:`.login` exchanges a password for a token.
"""
