"""
How a node joins its cluster, and notices that it has been separated from it.

Three services act on what :mod:`hraftd.node.survey` learns from other nodes:

- :mod:`.joining.joiner` repeats :mod:`.joining.attempts` until the node is a member,
  unless a place has been kept for it (:mod:`.joining.unstarted`).
- :mod:`.joining.leaderless` finds out why the node has no leader, with the help of
  :mod:`hraftd.node.diagnosis`.
- :mod:`.joining.other_clusters` notices a second cluster.

:mod:`.joining.contact` says where the node sends its HTTP requests.
"""
