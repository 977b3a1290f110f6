"""
The state machine that hraftd replicates: a key-value store.

Read :mod:`hraftd.kv.commands` first, then :mod:`hraftd.kv.store`, which applies them to
:mod:`hraftd.kv.state`. Each of the other modules implements one part of the store.
"""
