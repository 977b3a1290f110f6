"""Streams of events: changes to keys, and to the cluster."""
