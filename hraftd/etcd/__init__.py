"""
What etcd's requests do: a pure function from a state and a request to changes.

Each request that may write is one command in the log, and every node evaluates it when
it applies that entry. The entry's index is what etcd calls the revision. A request that
only reads is evaluated by the same code, on one node and one view of its state.

1. :mod:`.requests` has the requests, and :mod:`.checks` refuses malformed ones.
2. :mod:`.layout` says how keys and leases are stored as keys of hraftd.
3. :mod:`.view` is the state as one request sees it, with its changes and its limits.
4. :mod:`.keys` and :mod:`.leases` carry out the requests.
5. :mod:`.commands` is the way in, for :mod:`hraftd.kv.etcd_state`.

Evaluations are generators that yield about once a millisecond, so that a long one does
not hold up heartbeats. They change nothing themselves. :mod:`hraftd.gateway.etcd` takes
requests to the log, and :mod:`hraftd.web.etcd` speaks etcd's JSON.
"""
