"""Simulated events: the creation of a cluster, and operator actions."""
