"""
Sends one request to one node; start with :mod:`.connections`.

Ordinary requests use sockets directly. treq and httpx take several times as long for
each, and urllib3 would serve only the blocking client.
"""
