"""Sends one request to one node; start with :mod:`.connections`."""
