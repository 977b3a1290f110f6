"""
Fuzzes every decoder of bytes from a peer, a disk or an operator's file.

A reader must either refuse the bytes with its documented error, or return a value that
its writer encodes as the same bytes. Where a value has several encodings, it is enough
that the value can be encoded. Damaged snapshot chunks are tested in
:mod:`tests.kv.test_snapshot`.
"""

import json
import tempfile
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any

from attrs import frozen

from hraftd.cli.offline.members_file import read_members
from hraftd.common.addresses import parse_address
from hraftd.common.encoding import entries as codec
from hraftd.common.encoding.entries import CodecError
from hraftd.interfaces import Applied, ReadConfirmation
from hraftd.node.kv.codec import decode_command, encode_command
from hraftd.node.kv.commands import Set
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.recovery import CannotRecover
from hraftd.peers import arguments
from hraftd.peers.client_commands import (
    ClientRequest,
    LeaderElsewhere,
    decode_refusal,
    encode_refusal,
)
from hraftd.raft.configuration import Configuration, Server, Suffrage
from hraftd.raft.errors import NotLeader
from hraftd.raft.messages import Entry, NoOp
from tests.kv.commands import EXAMPLES as COMMANDS
from tests.kv.commands import in_lines

from .mutation import mutated, nonsense
from .watching import attempt

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


@frozen
class Reader:
    name: str
    #: Valid inputs.
    examples: Sequence[bytes]
    read: Callable[[bytes], Any]
    #: Encodes a decoded value again.
    write: Callable[[Any], bytes] | None = None
    #: The exception that it raises for invalid input.
    refusal: type[Exception] = CodecError

    def take(self, data: bytes) -> bool:
        try:
            found = self.read(data)
        except self.refusal as refusal:
            said = str(refusal)
        else:
            said = None
        if said is not None:
            # The message is for people, so it must stay short even if it quotes the
            # input.
            assert 0 < len(said) < 400 + 16 * len(data)
            return False
        if self.write is not None:
            written = self.write(found)
            assert written == data, f"{found!r} is written as {written!r}"
        return True


_MEMBERS = Configuration(
    (
        Server("node0", "localhost:12000", "localhost:11000"),
        Server("nöde1", "localhost:12001", "", Suffrage.LEARNER),
    )
)
_LOG = (Entry(7, 1, NoOp()), Entry(8, 1, b"command"), Entry(9, 3, _MEMBERS))
_LEADER = Configuration(_MEMBERS.servers[:1])


def _declined(data: bytes) -> Exception:
    # This is how AMP builds an exception from an error description.
    return decode_refusal(LeaderElsewhere(data.decode("utf-8", "replace")))


def _encoded_refusal(error: Exception) -> bytes:
    return str(encode_refusal(error)).encode()


def _result(applied: Applied) -> bytes:
    return ClientRequest.flat_outcome(applied).result


def _members_of(data: bytes) -> Configuration:
    with tempfile.NamedTemporaryFile() as file:
        file.write(data)
        file.flush()
        return read_members(Path(file.name))


def _argument(name: str, argument: Any, *examples: bytes) -> Reader:
    return Reader(
        name, examples, argument.fromString, argument.toString, refusal=ValueError
    )


READERS = [
    Reader(
        "payload",
        [codec.encode_payload(entry.payload) for entry in _LOG],
        codec.decode_payload,
        codec.encode_payload,
    ),
    Reader(
        "command",
        [
            in_lines(Set((("k", "v"), ("é", ""), ("l", "ü")))),
            *(data for data in map(encode_command, COMMANDS) if len(data) < 10_000),
        ],
        lambda data: (data[:1], decode_command(data)),
        lambda found: (in_lines if found[0] == b"P" else encode_command)(found[1]),
    ),
    Reader(
        "applied command",
        [data for data in map(encode_command, COMMANDS) if len(data) < 10_000],
        lambda data: KeyValueStore().apply(1, data),
    ),
    Reader(
        "outcome",
        [
            _result(Applied(7, KeyValueStore().apply(1, encode_command(command))))
            for command in COMMANDS
        ],
        lambda data: ClientRequest.outcome(index=7, result=data, index_offset=0),
        _result,
    ),
    Reader("declined", [_encoded_refusal(NotLeader(_LEADER.servers[0]))], _declined),
    Reader(
        "members",
        [
            json.dumps(
                [
                    {"id": "node0", "raft": "a:1", "http": "a:2", "voter": True},
                    {"id": "node1", "raft": "b:1"},
                ]
            ).encode()
        ],
        _members_of,
        refusal=CannotRecover,
    ),
    Reader(
        "address",
        [b"localhost:1", b"[::1]:65535", b"a.b-c:80"],
        lambda data: parse_address(data.decode("utf-8", "surrogateescape")),
        refusal=ValueError,
    ),
    _argument("count", arguments.Count(), b"0", b"42", b"9223372036854775807"),
    _argument("flag", arguments.Flag(), b"0", b"1"),
    _argument("digest", arguments.Digest(), bytes(32)),
    _argument("name", arguments.Name(), b"n1", "ü".encode() * 100),
    _argument("new id", arguments.NewServerId(), b"n1", b"node-1.example"),
    _argument("dialled", arguments.DialledAddress(may_be_empty=True), b"a:1", b""),
    _argument(
        "one of",
        arguments.OneOf(ReadConfirmation),
        *(each.value.encode() for each in ReadConfirmation),
    ),
]


def read_at_random(seed: int, attempts: int, first: int = 0) -> dict[str, int]:
    """
    Give every reader this many mutated inputs.

    :return: how many inputs each reader accepted.
    """
    taken = dict.fromkeys([reader.name for reader in READERS], 0)
    for number in range(first, first + attempts):
        for reader in READERS:
            rng = Random(f"{seed} {number} {reader.name}")
            data = rng.choice(reader.examples) if rng.random() < 0.95 else b""
            data = mutated(rng, data) if data else nonsense(rng)
            with attempt(seed, number, (reader.name, data)):
                taken[reader.name] += reader.take(data)
    return taken
