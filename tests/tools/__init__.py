"""Helpers that several test folders share, and scripts that run the tests."""
