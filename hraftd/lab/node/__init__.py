"""
What a node of ``hraftd dev`` has in addition, so that one can watch and harm it.

:mod:`~hraftd.lab.node.fault_injection` drops or delays what goes to and from other
members, and :mod:`~hraftd.lab.node.disk` delays saves.
:mod:`~hraftd.lab.node.instrumentation` reports messages, disk writes and commits, and
:mod:`~hraftd.lab.node.reports` sends these reports to the parent process.

Only :mod:`hraftd.lab.node.child` imports this package. An ordinary node has neither the
code nor an option for it, so nothing can be switched on there by mistake.
"""
