"""Builds requests and recognizes errors, without doing any I/O."""
