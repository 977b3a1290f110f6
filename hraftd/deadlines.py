"""An alias for :class:`hraftd.common.retry.Retrier`, under its former name."""

from hraftd.common.retry import Retrier as Patience

__all__ = ["Patience"]
