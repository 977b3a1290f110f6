"""The binary encodings of entries and values, on disk and on the wire."""
