"""
A simulated operating system: TCP, name lookups, clocks and the disk thread.

Nothing above the system calls is replaced. Each :class:`~.program.Program` has a real
Twisted reactor, whose transports read and write :mod:`.sockets` that a
:class:`~.network.Network` connects, so buffering and backpressure work as they do in
production. This package runs on any platform, and tests use it as their network.

:mod:`.reactor` runs Twisted on those sockets, and :mod:`.leftovers` ends the programs
of a finished schedule. :mod:`.disk` runs SQLite in virtual time, on a :mod:`.volume`
that learns from :mod:`.syncs` what a power cut would spare.
"""
