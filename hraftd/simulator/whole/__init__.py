"""
The simulator's second level: real nodes and real clients on a simulated system.

``python -m hraftd.simulator --whole`` replaces only the operating system
(:mod:`.system`). Twisted's transports, AMP, both HTTP paths, joining, SQLite, recovery,
replicated classes and the Twisted client all run unchanged, in one thread.

Suggested reading order:

1. :mod:`.plan`, :mod:`.small_limits` and :mod:`.schedule`: how one schedule is built
   from a seed and run.
2. :mod:`.machines` and :mod:`.cluster`: the nodes, and what is known about them.
3. :mod:`.faults` and :mod:`.operations`: what happens to the nodes.
4. :mod:`.users`: the programs that use the cluster.
5. :mod:`.checks`: the manual's promises, and how each is checked.

What is not simulated: TLS, authentication, the blocking and asyncio clients, the
command line, signals, forks, and races between threads.
"""
