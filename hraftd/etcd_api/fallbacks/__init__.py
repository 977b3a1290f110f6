"""
How etcd's API works while the cluster contains, or has contained, hraftd 0.3.0.

Skip this on a first reading.

- :mod:`.optimistic_writes` executes etcd's writes before wire version 4.
- :mod:`.lease_sweeper` deletes the keys that 0.3.0 leaves behind when a lease expires.
"""
