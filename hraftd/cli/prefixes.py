"""What a prefix on the command line means. Every command but ``list`` asks here."""

from hraftd.common.prefixes import SEPARATORS, complete_prefix

__all__ = ["SEPARATORS", "complete_prefix"]
