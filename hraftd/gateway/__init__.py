"""
What clients can ask of one node, whatever the protocol.

1. :mod:`~hraftd.gateway.client_requests`: reads, writes and changes of the cluster.
2. :mod:`~hraftd.gateway.reads`: how fresh a read is.
3. :mod:`~hraftd.gateway.batching`: how writes share log entries, as far as
   :mod:`~hraftd.gateway.version_gate` allows.
4. :mod:`~hraftd.gateway.forwarding`: the way to the leader from another node, with the
   retries of :mod:`hraftd.clock`.

The others stand for themselves: :mod:`~hraftd.gateway.expiry` is the clock of the
cluster, :mod:`~hraftd.gateway.backups` reads and restores the whole state,
:mod:`~hraftd.gateway.etcd` serves the clients of etcd,
:mod:`~hraftd.gateway.readiness` answers load balancers, and
:mod:`~hraftd.gateway.limits` says how large a request may be.
"""
