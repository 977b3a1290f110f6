"""
The clients' requests that are in progress on a server (Raft 8).

A command passes :mod:`.admission`, and then waits in :mod:`.proposals`. The others wait
in :mod:`.reads` or :mod:`.forwarded`. :mod:`.refusals` and :mod:`.error_codes` report
why a request failed.
"""
