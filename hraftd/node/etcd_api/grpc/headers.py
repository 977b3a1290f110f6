"""
HPACK, the compression of HTTP/2's headers (RFC 7541).

The ``hpack`` package supplies the encoder, the static table and Huffman's code. Its
decoder would cost more than all the rest of HTTP/2, and whole blocks cannot be cached,
because ``grpc-timeout`` differs on every call.
"""

from __future__ import annotations

from itertools import islice, product
from typing import TYPE_CHECKING, Any

import hpack
from hpack.huffman_constants import REQUEST_CODES, REQUEST_CODES_LENGTH

if TYPE_CHECKING:
    from collections.abc import Iterator

#: The size of the table that a client fills, and what each field adds to its bytes.
_TABLE_BYTES = 4096
_FIELD_OVERHEAD = 32

#: A block may begin by shrinking the table and growing it again (RFC 7541, 4.2).
_MAX_RESIZES = 2

#: The static table has the indexes from 1 to 61, and the client's newest field follows.
_NEWEST = 62
_STATIC = [
    (name, value, len(name) + len(value) + _FIELD_OVERHEAD)
    for name, value in hpack.Decoder().decode(bytes(range(0x81, 0x80 + _NEWEST)), True)
]

#: The bytes that are a whole field, because they hold its index.
_SHORT_FIELDS = frozenset(range(0x81, 0xFF))


def encode(*fields: tuple[bytes, bytes]) -> bytes:
    """Return a block that uses no table, so that any connection can send it as is."""
    encoder = hpack.Encoder()
    # Each block says so, which also answers any limit that a client sets for the table.
    encoder.header_table_size = 0
    return encoder.encode([hpack.NeverIndexedHeaderTuple(*it) for it in fields], False)


class Decoder:
    """Decodes one connection's header blocks. It must see all of them, in order."""

    def __init__(self, max_bytes: int) -> None:
        """:param max_bytes: the limit for a block's size after decompression."""
        self._max_bytes = max_bytes
        #: The name, value and size of each field, by index. Index 0 is never valid.
        self._table = [(b"", b"", 0), *_STATIC]
        self._free = self._capacity = _TABLE_BYTES
        #: Recent results of Huffman's code, since proxies repeat every string. Sharing
        #: them between connections would let a stranger time guesses at a token.
        self._memo: dict[bytes, bytes] = {}
        self._memo_bytes = 0

    def decode(self, block: bytes) -> dict[bytes, bytes]:
        """Return the last value of each header; raise ``HPACKError`` if invalid."""
        headers = {}
        table = self._table
        rest = iter(block)
        total = resizes = 0
        try:
            for first in rest:
                if first in _SHORT_FIELDS:
                    name, value, size = table[first - 0x80]
                elif total > self._max_bytes:
                    # Short fields copy nothing, so only the others need to stop early.
                    break
                elif first == 0xFF:
                    name, value, size = table[0x7F + _excess(rest)]
                elif first & 0xE0 == 0x20:
                    resizes += 1
                    if total or resizes > _MAX_RESIZES:
                        raise hpack.HPACKDecodingError("a resize is out of place")
                    self._resize(first & 0x1F, rest)
                    continue
                else:
                    name, value, size = self._literal(first, rest)
                headers[name] = value
                total += size
        except LookupError, StopIteration:
            raise hpack.HPACKDecodingError("a field is invalid or cut short") from None
        if total > self._max_bytes:
            raise hpack.OversizedHeaderListError("the headers are too large")
        return headers

    def _literal(self, first: int, rest: Iterator[int]) -> tuple[bytes, bytes, int]:
        """Read a field whose value is spelled out, and add it to the table if asked."""
        if first == 0x80:
            raise IndexError
        mask = 0x3F if first & 0x40 else 0x0F
        if (index := first & mask) == mask:
            index += _excess(rest)
        # Other fields go into the table, or are marked as secrets (RFC 7541, 7.1.3).
        may_repeat = first < 0x10
        name = self._table[index][0] if index else self._string(rest, may_repeat)
        value = self._string(rest, may_repeat)
        field = name, value, len(name) + len(value) + _FIELD_OVERHEAD
        if first & 0x40:
            self._table.insert(_NEWEST, field)
            self._free -= field[2]
            while self._free < 0:
                self._free += self._table.pop()[2]
        return field

    def _resize(self, capacity: int, rest: Iterator[int]) -> None:
        if capacity == 0x1F:
            capacity += _excess(rest)
        if capacity > _TABLE_BYTES:
            raise hpack.HPACKDecodingError("the table is too large")
        self._free += capacity - self._capacity
        self._capacity = capacity
        while self._free < 0:
            self._free += self._table.pop()[2]

    def _string(self, rest: Iterator[int], may_repeat: bool) -> bytes:
        first = next(rest)
        if (size := first & 0x7F) == 0x7F:
            size += _excess(rest)
        if len(raw := bytes(islice(rest, size))) < size:
            raise IndexError
        if first < 0x80:
            return raw
        if not may_repeat or size > _TABLE_BYTES:
            return _decode_huffman(raw)
        if (text := self._memo.get(raw)) is None:
            if self._memo_bytes > _TABLE_BYTES:
                self._memo = {}
                self._memo_bytes = 0
            text = self._memo[raw] = _decode_huffman(raw)
            self._memo_bytes += size + _FIELD_OVERHEAD
        return text


def _excess(rest: Iterator[int]) -> int:
    """Read the part of an integer that did not fit into its first byte."""
    number = 0
    for shift in (0, 7, 14, 21):
        byte = next(rest)
        number += (byte & 0x7F) << shift
        if byte < 0x80:
            return number
    raise hpack.HPACKDecodingError("an integer is too long")


def _huffman_automaton() -> dict[str, Any]:
    """
    Return the first state of an automaton that decodes Huffman's code.

    A state stands for the bits of an incomplete code. It maps each hexadecimal digit
    that may follow to the next state, and to the byte that is then complete, if any.
    It also accepts a full stop if its bits are valid padding (RFC 7541, 5.2).
    """
    symbols = {
        f"{REQUEST_CODES[byte]:0{REQUEST_CODES_LENGTH[byte]}b}": bytes([byte])
        for byte in range(256)
    }
    states: dict[str, dict[str, Any]] = {
        code[:length]: {} for code in symbols for length in range(len(code))
    }
    for (start, state), digit in product(states.items(), range(16)):
        bits = start
        symbol = b""
        for bit in f"{digit:04b}":
            if (bits := bits + bit) in symbols:
                symbol = symbols[bits]
                bits = ""
        if bits in states:
            state[f"{digit:x}"] = states[bits], symbol
    for length in range(8):
        states["1" * length]["."] = None, b""
    return states[""]


_HUFFMAN_START = _huffman_automaton()


def _decode_huffman(raw: bytes) -> bytes:
    """Decode a string; raise ``KeyError`` if it has an invalid code or padding."""
    state = _HUFFMAN_START
    symbols = []
    for digit in raw.hex() + ".":
        state, symbol = state[digit]
        symbols.append(symbol)
    return b"".join(symbols)
