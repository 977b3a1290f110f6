"""
What etcd's database holds.

It is a :mod:`.bbolt` file, of which these buckets matter here:

``key``
    Every change since the last compaction. An item's name is its *position*: the
    revision, an underscore, a number within that revision, and a ``t`` for a deletion.
``lease``
    The leases, by id.
``meta``
    The position of the last compaction.
``auth``
    Whether authentication is enabled.
"""

from struct import Struct

POSITION = Struct(">QcQ")
DELETION = b"t"

#: The items of ``meta`` that hold the position of a compaction.
COMPACTIONS = b"finishedCompactRev", b"scheduledCompactRev"


class Damaged(ValueError):
    """A file of etcd is malformed. The message says how."""
