"""Transcripts that read as lessons, and the tests that keep them accurate."""
