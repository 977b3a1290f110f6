"""
The revision in the header of etcd's responses: the index of the last change to a key.

Releases up to 0.7.0 report the applied index instead, which is higher. So a node that
has met such a release does the same, until the cluster sets a *minimum revision*: it
deletes the absent key :data:`~hraftd.node.kv.etcd.layout.MINIMUM`. Every release can
apply that entry, and it changes nothing, but newer releases count it as a change. The
revision therefore never falls (:mod:`hraftd.node.etcd_api.old_data.minimum_revision`).
A delete of ``MINIMUM_NEEDED`` informs the nodes that have not met the older release
themselves.

Snapshots carry these numbers, but older releases drop them. So no change to the state
may depend on them.
"""

from __future__ import annotations

from struct import Struct

from attrs import define

#: Begins the encoded numbers, followed by the number of their format.
MARK = b"\0etcd revisions "
_FORMAT = MARK + b"1\n"
_NUMBERS = Struct(">QQQ")

#: The revision of a cluster that has never had a key, as in etcd.
FIRST = 1


@define(eq=False)
class Revisions:
    """When etcd's keys last changed, and how far back their history is complete."""

    #: No etcd key has changed after this index. It is 0 from when the state is replaced
    #: until :meth:`resume`.
    last: int = FIRST
    #: The history has every change to an etcd key after this index.
    complete_after: int = 0
    #: The index of the entry that set the latest minimum revision.
    minimum: int = 0
    #: The index of the latest entry that announced that a minimum is needed.
    announced: int = 0
    #: An older release may have reported indexes up to this one; -1 if none has.
    _reported: int = -1

    @property
    def needs_minimum(self) -> bool:
        """Whether :attr:`last` may be below what an older release has reported."""
        return self.minimum <= self._reported

    def current(self, applied: int) -> int:
        """Return the revision to report, given the applied index."""
        return applied if self.minimum <= self._reported else self.last

    def require_minimum(self, index: int) -> None:
        """Report the applied index until there is a minimum above ``index``."""
        self._reported = max(self._reported, index)

    def record_batch(self, first: int, count: int) -> None:
        """Allow for a batch that :meth:`require_minimum` has counted as one index."""
        if first <= self._reported:
            self._reported += count - 1

    def announce(self, index: int) -> None:
        self.announced = index
        self.require_minimum(index)

    def set_minimum(self, index: int) -> None:
        self.last = self.minimum = index

    def forget(self) -> None:
        """Record that the state was replaced."""
        self.last = self.announced = 0

    def resume(self, index: int) -> None:
        """Start again, knowing only that no etcd key has changed after an index."""
        self.last = self.complete_after = max(index, FIRST)

    def encode(self) -> bytes:
        """Encode the numbers for a snapshot. :attr:`last` must be known."""
        return _FORMAT + _NUMBERS.pack(self.last, self.minimum, self.announced)

    def load(self, encoded: bytes) -> None:
        """Take the numbers from a snapshot, unless their format is unknown."""
        numbers = encoded.removeprefix(_FORMAT)
        if numbers != encoded and len(numbers) == _NUMBERS.size:
            last, self.minimum, announced = _NUMBERS.unpack(numbers)
            self.resume(last)
            if announced:
                self.announce(announced)
