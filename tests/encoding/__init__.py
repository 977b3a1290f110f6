"""Tests of the encoding of entries and values."""
