"""
Keeps a node working when its clients ask for more than it can do.

*A node admits only the work that it can finish soon. The rest waits where it can be
dropped when its caller has gone.* Nothing in the log can be dropped or overtaken, so
writes have to wait before they get there, and before they are even parsed.

- :mod:`.concurrency_limit` decides how much may be in the log, and :mod:`.write_queue` holds
  the other writes of both APIs. Renewals never wait there.
- :mod:`.time_slicer` holds slow work that needs no log, such as listings, so that
  heartbeats and probes get their turns.
- :mod:`.fair_queue` decides the order in both, and :mod:`.report` tells the operator.
- :mod:`.flood` decides when even waiting costs too much, so that requests are refused.

The limits on a leader's pending proposals remain, for what followers of earlier
releases forward. Memory for responses is a separate matter: see
:mod:`hraftd.web.connections.backpressure`.
"""
