"""An alias for :class:`hraftd.storage.memory_storage.MemoryStorage`."""

from hraftd.storage.memory_storage import MemoryStorage

__all__ = ["MemoryStorage"]
