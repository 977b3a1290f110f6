"""
How etcd's API works while the cluster contains, or has contained, an older release.

Skip this on a first reading.

- :mod:`.optimistic_writes` executes etcd's writes before wire version 4.
- :mod:`.lease_sweeper` deletes the keys that 0.3.0 leaves behind when a lease expires.
- :mod:`.newer_requests` recognises what needs wire version 5.
- :mod:`.revision_floor` keeps the revision from falling at an upgrade from 0.7.0. Its
  ``raise_revision`` is the exception here: any cluster calls it when it cancels a watch
  that starts at the current revision.
"""
