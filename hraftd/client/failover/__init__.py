"""Retries a request from node to node; start with :mod:`.retry`."""
