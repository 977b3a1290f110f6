"""What locks, elections, presence and ``exclusive`` are built from."""
