"""Encodes and decodes the parts of checkpoints, and compares their checksums."""
