"""
Parses requests: the path and query, the headers and the body.

:mod:`~hraftd.node.web.parsing.target` handles the path and query. Anything unknown or
ambiguous is rejected with a :exc:`~hraftd.node.web.responses.Refusal`, so a client
never gets something other than what it asked for. Any function in this package may
raise that exception.
"""
