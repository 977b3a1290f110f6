"""Measures what the tests miss, with bugs that nobody has chosen."""
