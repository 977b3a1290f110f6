"""
Support for the tests of programs that use hraftd: throwaway stores, and a testbed.

:mod:`~hraftd.testing.plugin` has the pytest fixtures. Each test gets a new in-memory
node on new ports, so nothing has to be cleaned between tests. Starting Python for each
node would be slow, so one host process (:mod:`~hraftd.testing.host`) runs the nodes one
after another, controlled by :mod:`~hraftd.testing.controller`. Because the host is a
separate process, it is not affected by the suite's reactor, event loop, mocks or frozen
clock.

A client that is created at import needs one address for the whole run. For such
programs :mod:`~hraftd.testing.store` keeps a single node,
:mod:`~hraftd.testing.clearing` empties it, and :mod:`~hraftd.testing.shared_store`
offers that node to pytest.

:mod:`~hraftd.testing.testbed` runs Raft servers in simulated time, for the tests of
replicated classes and for the simulator.
"""
