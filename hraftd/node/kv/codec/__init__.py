"""
The binary encoding of the store's commands, in the log and between servers.

A command is one letter followed by its fields. Text is UTF-8, prefixed with its length;
numbers are unsigned and big-endian, with 32 bits unless stated otherwise::

    S  count  (key length, value length, key, value) * count
    P  length of all keys  length of all values  keys  values
    E  milliseconds  count  (key length, value length, key, value) * count
    D  key length  key
    T  count  (condition) *  count  (operation) *  count  (operation) *
    O  token length  token  command
    C  milliseconds  command
    X  milliseconds
    R  name length  name  number  chunk length  chunk
    B  the batch in MessagePack
    U  wire version
    Q  the request in MessagePack
    W  the same fields as T
    F  prefix length  prefix
    M  name length  name  epoch  payload length  payload
    V  wire version  letter  the command in MessagePack

Milliseconds and epochs have 64 bits, and the wire version after V has 8.

===  ============================================================================
S    a :class:`~hraftd.node.kv.commands.Set` of keys without a TTL
P    the same, and the form of most entries: keys and values each have a line in
     one text. That is much faster to encode and decode for many keys.
     It is used only if no key or value contains a line end, and never inside
     another command. The last line has no line end
E    a :class:`~hraftd.node.kv.commands.Set` of keys that expire
D    :class:`~hraftd.node.kv.commands.Delete`
T    :class:`~hraftd.node.kv.commands.Transaction`
O    :class:`~hraftd.node.kv.commands.Idempotent`
C    :class:`~hraftd.node.kv.commands.Timestamped`: the time, followed by a command
X    :class:`~hraftd.node.kv.commands.Timestamped` without a command
R    :class:`~hraftd.node.kv.commands.BackupChunk`
B    :class:`~hraftd.node.kv.commands.Batch`, since wire version 4. Every node decodes
     every write, and msgspec does that much faster than the functions here
U    :class:`~hraftd.node.kv.commands.RequireVersion`, since wire version 4
Q    :class:`~hraftd.node.kv.etcd.commands.EtcdCommand`, since wire version 4
W    a transaction with one of the operations K and L, since wire version 4. A letter
     of its own lets the version gate decide without decoding the operations
F    :class:`~hraftd.node.kv.commands.DeletePrefix`, since wire version 4
M    :class:`~hraftd.node.kv.commands.JournalEntry`, since wire version 4
V    any command that needs a wire version above 4, itself or for one of its parts
===  ============================================================================

In a timestamped command, the time is at a fixed offset so that the leader can fill it
in (:mod:`hraftd.node.gateway.expiry`). The wrapped command has the same bytes in every
retry.

Within a transaction, a ``Set`` or ``Delete`` operation is encoded like the command of
the same name. The other operations, and the :mod:`~hraftd.node.kv.conditions`, have
letters of their own; an index has 64 bits::

    G  key length  key                          get the key
    K  key length  key  value length  value     set it, and keep its TTL
    L  key length  key  milliseconds            change its TTL; 0 removes the TTL
    E  key length  key                          the key exists
    A  key length  key                          it does not
    V  key length  key  value length  value     it has this value
    I  key length  key  count  (index) * count  it was last changed at one of these
    N  key length  key  count  (index) * count  it was not, or does not exist

The meaning of a letter never changes, so logs written by any released version remain
readable. A version that is too old for a command rejects it instead of misinterpreting
it.

The first bytes of a command always determine its wire version, so a leader can check a
forwarded command without decoding it, even if the command is newer than the leader. The
encoder derives the version from :mod:`hraftd.node.kv.declarations`, and the decoder
rejects a command whose parts need a different version. Everything new takes the form V,
so a new command, operation or condition needs no change to this package.

:mod:`.encoder` and :mod:`.decoder` handle whole commands, and :mod:`.headers` reads
their first bytes. They build on :mod:`.sets`, :mod:`.transactions`,
:mod:`.messagepack` and :mod:`.fields`. :mod:`.weights` estimates a command's work.
:mod:`.authors` has an envelope around all of the above, which only ``decode_command``,
``command_version`` and ``weight_of`` accept.
"""

from hraftd.node.kv.codec.authors import without_authors
from hraftd.node.kv.codec.decoder import decode_command, decode_long
from hraftd.node.kv.codec.encoder import encode_command, encode_in_steps
from hraftd.node.kv.codec.headers import (
    STAMP_BYTES,
    command_version,
    count_pairs,
    kind_of,
    may_have_parts,
    needs_stamp,
    read_envelope,
    stamped,
)
from hraftd.node.kv.codec.messagepack import decode_etcd, idempotency_keys_in
from hraftd.node.kv.codec.sets import decode_pairs
from hraftd.node.kv.codec.weights import weight_of

__all__ = [
    "STAMP_BYTES",
    "command_version",
    "count_pairs",
    "decode_command",
    "decode_etcd",
    "decode_long",
    "decode_pairs",
    "encode_command",
    "encode_in_steps",
    "idempotency_keys_in",
    "kind_of",
    "may_have_parts",
    "needs_stamp",
    "read_envelope",
    "stamped",
    "weight_of",
    "without_authors",
]
