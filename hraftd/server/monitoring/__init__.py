"""
What a server observes about itself and its peers.

:mod:`.status` and :mod:`.stats` describe it to operators, and :mod:`.status_log` logs
its changes, including those of its :mod:`.fault_tolerance`. :mod:`.round_trips`,
:mod:`.slowness` and :mod:`.replica_checks` measure and compare the members.
"""
