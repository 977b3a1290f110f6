"""
How etcd's API copes with the stored data of older releases.

Skip this on a first reading.

- :mod:`.lease_sweeper` deletes the keys that expired leases left before wire version 4.
- :mod:`.minimum_revision` keeps the revision from falling at an upgrade from 0.7.0.
  Its ``raise_revision`` is the exception here: any cluster calls it when it cancels a
  watch that starts at the current revision.
"""
