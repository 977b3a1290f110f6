"""
The operations that a node offers its clients, whichever protocol they use.

1. :mod:`.gateway` is where reads and writes enter, and :mod:`.cluster_changes`
   changes the members or the leader.
2. :mod:`.reads` decides how fresh a read is.
3. :mod:`.writes` turns writes into log entries.
4. :mod:`.forwarding` sends requests to the leader from other nodes, using the retries
   in :mod:`hraftd.common.retry`.
5. :mod:`.availability` lists the requests that a node refuses because of its health.

The rest can be read independently. :mod:`.backups` saves and restores the whole state,
:mod:`.etcd` supports etcd's API.
:mod:`.expiry` is the cluster's clock, :mod:`.timeline` holds its recent events, and
:mod:`.readiness` answers load balancers.
:mod:`.limits` has the size limits,
:mod:`.pending` is the result of a request in progress, and :mod:`.application` is the
interface to a replicated class.
"""
