"""Encodes the object into checkpoints, loads them, and compares their checksums."""
