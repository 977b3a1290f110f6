"""
How a leader relies on its leadership, and how it gives it up.

:mod:`.leases` serves reads without asking the followers. :mod:`.transfers` hands over
the leadership on request, :mod:`.handover` does so before the leader leaves, and
:mod:`.failover` when it is impaired.
"""
