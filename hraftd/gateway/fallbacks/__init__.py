"""
What a node does while its cluster contains, or has contained, an older release.

A cluster that has only run the current release needs none of this, so skip it on a
first reading. The fallbacks are permanent, because every release since 0.1.0 must work
in one cluster with the newest.

- :mod:`.etcd_writes` executes etcd's writes before wire version 4.
- :mod:`.lease_sweeper` deletes the keys that 0.3.0 leaves behind when a lease expires.
- :mod:`.idempotency` chooses the form of an idempotency key, which changed in wire
  version 3.
"""
