"""Simulated events: faults and operator actions."""
