"""
How a leader relies on its leadership, and how it gives it up.

:mod:`.leases` serves reads without asking the followers. :mod:`.transfers` hands over
the leadership on request, and :mod:`.failover` does so when the leader is impaired.
"""
