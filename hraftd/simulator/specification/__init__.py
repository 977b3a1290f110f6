"""
Records traces to be checked against the specification in ``spec/Raft.tla``.

:mod:`~hraftd.simulator.specification.steps` records one schedule as steps of the
specification. :mod:`~hraftd.simulator.specification.tla` writes these traces in TLA+,
and ``spec/TraceRaft.tla`` checks whether the specification allows them. See
``spec/README.rst`` for how to run the check.
"""
