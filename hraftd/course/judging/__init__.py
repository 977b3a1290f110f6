"""
Decides whether a history breaks a rule.

The :mod:`.judge` checks the servers' :mod:`.turns` and :mod:`.commits` against the
:mod:`.rules`. The last two steps add those in :mod:`.snapshots` and :mod:`.membership`.
"""
