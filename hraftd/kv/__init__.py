"""
The state machine that hraftd replicates: a key-value store.

Read :mod:`hraftd.kv.commands` first, then :mod:`hraftd.kv.store`, which applies them to
:mod:`hraftd.kv.state`. Each of the other modules implements one part of the store,
and :mod:`hraftd.kv.etcd` evaluates the requests of etcd's API.
"""
