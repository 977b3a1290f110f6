"""An alias for :class:`hraftd.interfaces.Applied`."""

from hraftd.interfaces import Applied

__all__ = ["Applied"]
