"""
The lasting history: who changed the keys under some prefixes, when, and from what.

Unlike the recent changes that watchers read (:mod:`hraftd.node.kv.history`), it is part
of the replicated state, and of every snapshot. No write's result depends on it, so
checksums and the quota leave it out. So do backups.

It follows *permanent* keys. A key that has a TTL or is ephemeral counts as absent, so
the only changes of such a key that are recorded are those from or to a permanent value.

:mod:`.table` holds the changes, and knows which are missing. :mod:`.recording` finds
the changes that a command makes, and :mod:`.reading` answers questions about them.
"""
