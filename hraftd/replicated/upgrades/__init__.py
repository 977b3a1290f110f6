"""Describes versions of a class, and decides whether they can share data."""
