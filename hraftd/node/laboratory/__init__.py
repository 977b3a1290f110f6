"""
What a node of ``hraftd dev`` has in addition, so that one can watch and harm it.

:mod:`~hraftd.node.laboratory.wires` drops or delays what goes to and from other
members, and :mod:`~hraftd.node.laboratory.disk` delays saves.
:mod:`~hraftd.node.laboratory.parts` reports messages, disk writes and commits, and
:mod:`~hraftd.node.laboratory.reports` sends these reports to the parent process.

Only :mod:`hraftd.node.child` imports this package. An ordinary node has neither the
code nor an option for it, so nothing can be switched on there by mistake.
"""
