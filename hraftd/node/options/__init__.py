"""
A node's options, which the command line and an embedded member share.

:mod:`.declarations` names them, and :mod:`.conversion` validates their values and turns
them into :class:`~hraftd.node.settings.Settings`.
"""
