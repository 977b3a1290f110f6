"""Decides whether versions of a class can share stored data and a cluster."""
