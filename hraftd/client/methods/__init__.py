"""How the three clients share their methods, and the work of ``update``."""
