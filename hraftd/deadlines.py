"""The documented place of ``Patience``; see :mod:`hraftd.clock`."""

from hraftd.common.retry import Patience

__all__ = ["Patience"]
