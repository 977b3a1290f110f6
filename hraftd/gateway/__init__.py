"""
The operations that a node offers its clients, independent of the protocol.

1. :mod:`~hraftd.gateway.client_requests`: reads, writes and cluster changes.
2. :mod:`~hraftd.gateway.reads`: how fresh a read is.
3. :mod:`~hraftd.gateway.batching`: how writes share log entries.
   :mod:`~hraftd.gateway.write_batches` sends them, and
   :mod:`~hraftd.gateway.version_gate` decides which kinds of batch may be used.
4. :mod:`~hraftd.gateway.forwarding`: how other nodes forward requests to the leader,
   using the retries in :mod:`hraftd.common.retry`.
5. :mod:`~hraftd.gateway.availability`: which requests a node refuses because of its own
   condition. :mod:`~hraftd.gateway.quota` refuses writes for which there is no room.

The other modules can be read independently: :mod:`~hraftd.gateway.expiry` is the
cluster's clock, :mod:`~hraftd.gateway.backups` backs up and restores the whole state,
:mod:`~hraftd.gateway.readiness` provides health checks for load balancers, and
:mod:`~hraftd.gateway.limits` defines the size limits for requests.
:mod:`~hraftd.gateway.attempts` keeps a late retry from running twice,
:mod:`~hraftd.gateway.pending` is the result of a request in progress, and
:mod:`~hraftd.gateway.fallbacks` supports older releases.

:mod:`~hraftd.gateway.backup_file`, :mod:`~hraftd.gateway.restore_quota` and
:mod:`~hraftd.gateway.stale_uploads` support backups and restores.
:mod:`~hraftd.gateway.roster` and :mod:`~hraftd.gateway.roster_keeper` hold what etcd's
API records about members, and :mod:`~hraftd.gateway.timeline` holds the cluster's
recent events. :mod:`~hraftd.gateway.outcomes` converts the results of commands, and
:mod:`~hraftd.gateway.application` is the interface to a replicated class.
"""
