"""
The state machine that hraftd replicates: a key-value store.

Read :mod:`hraftd.node.kv.commands` first, then :mod:`hraftd.node.kv.store`, which
applies them to :mod:`hraftd.node.kv.state`. Each of the other modules implements one
part of the store, and :mod:`hraftd.node.kv.etcd` evaluates the requests of etcd's API.
:mod:`hraftd.node.kv.lasting` records who has changed the keys under chosen prefixes.
"""
