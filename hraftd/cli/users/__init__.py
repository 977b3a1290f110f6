"""
``hraftd user`` and ``hraftd role``.

:mod:`.commands` makes the edits and reports them. :mod:`.places` finds out whether the
users are in a file or in the cluster, and stores the edited text there.
"""
