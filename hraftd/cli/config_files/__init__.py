"""
``hraftd import`` and ``hraftd export``: convert between config files and keys.

An import passes through these modules, in this order:

1. :mod:`.reading` decodes the file and picks a parser: :mod:`.json_format` (with
   :mod:`.dumps` for Consul and etcd), :mod:`.toml_format`, :mod:`.yaml_format`,
   :mod:`.env_format` or :mod:`.properties_format`. Each returns the same kind of
   :mod:`.tree`.
2. :mod:`.flattening` turns the tree into keys and values.
3. :mod:`.merging` combines the files.
4. :mod:`.changes` compares the result with the keys that :mod:`.stored` reads, and
   builds the transaction.
5. :mod:`.report` prints the result.

The commands start in :mod:`.importing` and :mod:`.exporting`.
"""
