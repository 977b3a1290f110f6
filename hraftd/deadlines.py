"""The former home and name of :class:`hraftd.common.retry.Retrier`."""

from hraftd.common.retry import Retrier as Patience

__all__ = ["Patience"]
