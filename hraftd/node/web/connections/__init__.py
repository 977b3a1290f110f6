"""Client connections: reading requests, limiting output, and closing."""
