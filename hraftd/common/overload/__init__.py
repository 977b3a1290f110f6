"""
Admission control: keeps a node working when its clients ask for more than it can do.

*A node admits only the work that it can finish soon. The rest waits where it can be
dropped when its caller has gone.* Nothing in the log can be dropped or overtaken, so
writes have to wait before they get there, and before they are even parsed.

- Every write of both APIs passes :meth:`.write_queue.WriteQueue.admit`, and waits there
  while :mod:`.concurrency_limit` has no room for it. Renewals never wait.
- :mod:`.time_slicer` holds slow work that needs no log, such as listings and TLS
  handshakes, so that heartbeats and probes get their share of time.
- :mod:`.fair_queue` decides the order in both: fair queueing, and adaptive LIFO.
- :mod:`.load_shedder` decides when even waiting costs too much, and tells the operator.

:mod:`hraftd.node.web.admission` says which HTTP requests are costly, and which are
renewals. Calls of a replicated class have a queue of their own:
:mod:`hraftd.replicated.runtime.call_queue`.

The limits on a leader's pending proposals remain, for what followers of earlier
releases forward. Memory for responses is a separate matter: see
:mod:`hraftd.node.web.connections.backpressure`.
"""
