"""
What a node does while its cluster contains, or has contained, an older release.

A cluster that has only run the current release needs none of this, so skip it on a
first reading. The fallbacks are permanent, because every release since 0.1.0 must work
in one cluster with the newest.

:mod:`.idempotency` chooses the form of an idempotency key, which changed in wire
version 3. :mod:`hraftd.etcd_api.fallbacks` has the fallbacks of etcd's API.
"""
