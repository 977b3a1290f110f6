"""The node's HPACK decoder, with ``hpack`` as the judge."""

from random import Random

import hpack
import pytest

from hraftd.node.etcd_api.grpc import headers
from hraftd.node.etcd_api.grpc.headers import Decoder
from tests.fuzz.http2 import check_blocks
from tests.fuzz.mutation import mutated
from tests.tools.seeds import SEED

huffman = hpack.Encoder().huffman_coder.encode


def path(code: bytes, first: int = 0x04) -> bytes:
    """Return a ``:path`` with a Huffman-coded value; by default, it is not indexed."""
    return bytes([first, 0x80 | len(code)]) + code


def blocks_of_a_client(rng: Random, count: int) -> list[bytes]:
    encoder, blocks = hpack.Encoder(), []
    names = [b":path", b"a", b"grpc-timeout", b"n" * 130]
    for _ in range(count):
        if rng.random() < 0.03:
            encoder.header_table_size = rng.choice([0, 31, 100, 4096, 4096, 4096])
        fields = []
        for name in rng.choices(names, [5, 9, 9, 1], k=rng.randrange(1, 9)):
            [size] = rng.choices([0, 1, 127, 200, 5000], [50, 800, 3, 3, 1])
            fields.append((name, rng.randbytes(size), rng.random() < 0.2))
        blocks.append(encoder.encode(fields, huffman=rng.random() < 0.5))
    return blocks


@pytest.mark.medium
def test_decoder_follows_an_encoder_through_evictions_and_resizing():
    blocks = blocks_of_a_client(Random(SEED), 500)
    assert check_blocks(blocks, max_bytes=1 << 20) == len(blocks)


@pytest.mark.medium
def test_decoder_agrees_with_hpack_about_mutated_blocks():
    rng, refused = Random(SEED), 0
    for _ in range(300):
        blocks = blocks_of_a_client(rng, 3)
        blocks[1] = mutated(rng, blocks[1])
        refused += check_blocks(blocks, max_bytes=400) < len(blocks)
    assert 50 < refused < 300


def test_decoder_agrees_with_hpack_about_arbitrary_bytes():
    rng = Random(SEED)
    likely = b"\0\1\2\x0f\x10\x1f\x20\x3f\x40\x41\x7e\x7f\x80\x81\x82\xbd\xbe\xbf\xff"
    for _ in range(3000):
        check_blocks([bytes(rng.choices(likely, k=rng.randrange(7)))])


def test_decoder_agrees_with_hpack_about_each_code_and_its_padding():
    for byte in range(256):
        code = huffman(b"0" * (byte % 8) + bytes([byte]))
        assert check_blocks([path(code)]) == 1
        # Padding is at most seven bits, all ones, and the code of 30 ones is invalid.
        for wrong in (code + b"\xff", code + b"\xff" * 4 + code):
            assert check_blocks([path(wrong)]) == 0
        check_blocks([path(code[:-1] + bytes([code[-1] ^ 1]))])


def test_table_holds_exactly_its_capacity():
    for size in range(60, 70):
        check_blocks([b"\x3f\x45" + b"\x40\1a" + bytes([size]) + bytes(size)])


def test_block_may_resize_the_table_only_twice():
    assert Decoder(100).decode(b"\x20\x3f\xe1\x1f\x83") == {b":method": b"POST"}
    with pytest.raises(hpack.HPACKDecodingError):
        Decoder(100).decode(b"\x20" * 3)


def test_limit_is_exact_and_stops_the_decoding_of_strings():
    size = len(":method" + "POST") + 32
    assert Decoder(2 * size).decode(b"\x83\x83")
    for block in (b"\x83\x83", b"\x83\x83" + path(b"\xff")):
        with pytest.raises(hpack.OversizedHeaderListError):
            Decoder(2 * size - 1).decode(block)


@pytest.mark.parametrize(("first", "expected"), [(0x04, 1), (0x14, 2)])
def test_repeated_string_is_remembered_unless_it_is_secret(
    first, expected, monkeypatch
):
    """A proxy's clients share a connection, and could time guesses at a secret."""
    decoded = []
    monkeypatch.setattr(headers, "_decode_huffman", lambda it: decoded.append(it) or it)
    Decoder(1000).decode(path(huffman(b"secret"), first) * 2)
    assert len(decoded) == expected
