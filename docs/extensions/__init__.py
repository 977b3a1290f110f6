"""Sphinx extensions for this project's documentation."""
