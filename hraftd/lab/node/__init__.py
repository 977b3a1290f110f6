"""
The instrumentation and fault injection that ``hraftd dev`` adds to a node.

:mod:`~hraftd.lab.node.child` is the entry point of the process.
:mod:`~hraftd.lab.node.fault_injection` drops or delays messages to and from other
members, and :mod:`~hraftd.lab.node.disk` delays saves.
:mod:`~hraftd.lab.node.instrumentation` reports messages, disk writes and commits,
:mod:`~hraftd.lab.node.labels` describes them for the page, and
:mod:`~hraftd.lab.node.reports` sends the reports to the parent process.

Only the child processes of ``hraftd dev`` import this package. An ordinary node neither
loads this code nor has an option for it, so faults cannot be enabled by mistake.
"""
