"""A mirror's keys in memory, and their cache on disk."""
