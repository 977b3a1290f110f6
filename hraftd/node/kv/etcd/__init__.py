"""
Evaluates etcd requests as pure functions that map a state to a set of changes.

Each request that may write is one command in the log, and every node evaluates it when
it applies that entry. If it changes a key, the entry's index is the revision. A
read-only request is evaluated by the same code, on a single node and against a
consistent view of its state.

1. :mod:`.requests` defines the requests, and :mod:`.checks` rejects malformed ones.
2. :mod:`.layout` describes how etcd keys and leases are stored as hraftd keys.
3. :mod:`.view` is the state as one request sees it, with its changes and its limits.
   :mod:`.read_view` is its variant for read-only requests.
4. :mod:`.keys` and :mod:`.leases` execute the requests, and raise :mod:`.errors`.
5. :mod:`.commands` is the entry point, and :mod:`.state` connects it to the store.
6. :mod:`.past_ranges` lets a transaction that writes also read earlier revisions.
7. :mod:`.shortcuts` evaluates the most common writes more quickly.
8. :mod:`.past`, :mod:`.deletions` and :mod:`.revisions` remember the recent past, for
   :mod:`.resuming` and the other readers. :mod:`.extras` saves some of it in snapshots.

Evaluations are generators that yield frequently, so that a long one does not delay
heartbeats. They never modify the state themselves. :mod:`hraftd.node.etcd_api` serves
the requests.
"""
