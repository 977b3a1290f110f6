"""
Benchmarks of hraftd and its alternatives, in one run on one machine.

``python -m benchmarks`` starts real clusters on loopback, loads them and stops them.
``docs/benchmarks/index.rst`` describes the method and shows the results. No test
depends on how fast anything is.

- :mod:`benchmarks.loads`: the list of all measurements, with their targets;
- :mod:`benchmarks.load`: the throughput of one kind of request;
- :mod:`benchmarks.clients`: the cost of a call in the Python clients;
- :mod:`benchmarks.scenario`: failover, starts, stalls, slow disks and slow networks;
- :mod:`benchmarks.library`: the cost of a call to a replicated object;
- :mod:`benchmarks.systems`: how each system is started, queried and stopped;
- :mod:`benchmarks.runner`: runs the measurements and saves their raw figures;
- :mod:`benchmarks.report`: turns those figures into tables and a plot.

The benchmarks need Linux, because they read processor time and memory from /proc.
"""
