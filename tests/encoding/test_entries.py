"""The encoding of entries: valid data round-trips, and anything else is refused."""

import json
import struct

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from hraftd.common.encoding.entries import (
    FORMAT,
    CodecError,
    decode_configuration,
    decode_payload,
    encode_configuration,
    encode_payload,
    pack_entries,
    unpack_entries,
)
from hraftd.raft.configuration import Configuration, Server, Suffrage
from hraftd.raft.messages import Entry, NoOp

TEXT = st.text(st.characters(exclude_categories=["Cs"]), max_size=12)
SERVERS = st.builds(Server, TEXT, TEXT, TEXT, st.sampled_from(Suffrage))
CONFIGURATIONS = st.lists(SERVERS, max_size=5, unique_by=lambda server: server.id).map(
    lambda servers: Configuration(tuple(servers))
)
PAYLOADS = st.binary(max_size=50) | CONFIGURATIONS | st.just(NoOp())
TERMS = st.integers(1, 2**63 - 1)

MEMBERS = Configuration(
    (
        Server("node0", "localhost:12000", "localhost:11000"),
        Server("nöde1", "localhost:12001", "", Suffrage.LEARNER),
    )
)


def numbered(first_index: int, *rest: tuple[int, object]) -> tuple[Entry, ...]:
    """Return consecutive entries of these terms and payloads."""
    return tuple(
        Entry(index, term, payload)
        for index, (term, payload) in enumerate(rest, first_index)
    )


LOG = numbered(7, (1, NoOp()), (1, b"a command"), (3, MEMBERS), (3, b""))


class TestPayload:
    """The payload of a single entry."""

    @pytest.mark.medium
    @given(PAYLOADS)
    @settings(max_examples=150, deadline=None)
    def test_payload_round_trips_and_its_encoding_is_canonical(
        self, payload: object
    ) -> None:
        data = encode_payload(payload)
        assert decode_payload(data) == payload
        assert encode_payload(decode_payload(data)) == data

    @pytest.mark.medium
    @given(st.binary(max_size=60))
    @settings(max_examples=300, deadline=None)
    def test_payload_decoder_accepts_only_canonical_encodings(
        self, data: bytes
    ) -> None:
        try:
            payload = decode_payload(data)
        except CodecError:
            return
        assert encode_payload(payload) == data

    def test_configuration_is_encoded_as_readable_json(self) -> None:
        """It is one line of unescaped JSON after the kind byte."""
        data = encode_payload(MEMBERS)
        assert data[1:].decode() == (
            '{"servers":[{"http":"localhost:11000","id":"node0",'
            '"raft":"localhost:12000","suffrage":"voter"},'
            '{"http":"","id":"nöde1","raft":"localhost:12001",'
            '"suffrage":"learner"}]}'
        )

    @pytest.mark.parametrize(
        ("data", "why"),
        [
            (b"", "empty"),
            (b"\x00", "kind"),
            (b"Zanything", "kind"),
            (b"Nx", "unexpected trailing bytes"),
            (b"M", "truncated"),
            (b"M\xff\xfe", "malformed"),
            (b"M" + b"[" * 100_000, "object"),
            (b"M" + b"9" * 10_000, "range"),
            (b"M[]", "object"),
            (b'M{"servers":{}}', "array"),
            (b'M{"servers":[],"more":1}', "unknown field `more`"),
            (b'M{"servers":[1]}', "object"),
            (b'M{"servers":[{"id":"a"}]}', "missing required field"),
            (b'M{"servers": []}', "canonical"),
            (b'M{"servers":[]} ', "canonical"),
            (b'M{"servers":[],"servers":[]}', "canonical"),
        ],
    )
    def test_malformed_payload_is_refused_with_a_reason(
        self, data: bytes, why: str
    ) -> None:
        with pytest.raises(CodecError, match=why):
            decode_payload(data)

    @pytest.mark.parametrize(
        ("change", "why"),
        [
            ({"suffrage": "king"}, "suffrage"),
            ({"suffrage": 1}, "suffrage"),
            ({"id": 1}, "id"),
            ({"raft": None}, "raft"),
            ({"http": ["x"]}, "http"),
            ({"extra": "x"}, "extra"),
            ({"id": "\ud800"}, "surrogate"),
            ({"id": "zzz"}, "canonical"),
            ({"id": "node1"}, "same id"),
        ],
    )
    def test_invalid_members_are_refused(
        self, change: dict[str, object], why: str
    ) -> None:
        """The members have the wrong shape, suffrage or order, or share an id."""
        member = {"http": "", "id": "node0", "raft": "a:1", "suffrage": "voter"}
        other = member | {"id": "node1"}
        document = {"servers": [member | change, other]}
        text = json.dumps(document, separators=(",", ":"), sort_keys=True)
        with pytest.raises(CodecError, match=why):
            decode_payload(b"M" + text.encode())

    def test_configuration_has_the_same_encoding_inside_and_outside_a_log_entry(
        self,
    ) -> None:
        """That is how it appears alongside a snapshot and on the wire."""
        members = Configuration(
            (*MEMBERS.servers, Server("n3", "c:1", "c:2", Suffrage.NONVOTER))
        )
        text = encode_configuration(members)
        assert encode_payload(members) == b"M" + text
        assert decode_configuration(text) == members
        for wrong in (b"", b"M" + text, text + b" ", text[:-1]):
            with pytest.raises(CodecError):
                decode_configuration(wrong)

    def test_unencodable_configurations_are_refused(self) -> None:
        """A configuration that could not be read back is never written."""
        server = Server("node0", "a:1")
        with pytest.raises(CodecError, match="same id"):
            encode_payload(Configuration((server, evolve(server, raft="b:1"))))
        with pytest.raises(CodecError, match="Unicode"):
            encode_payload(Configuration((Server("\udcff", "a:1"),)))


class TestEntries:
    """Many entries packed into one byte string."""

    @pytest.mark.medium
    @pytest.mark.medium
    @given(st.integers(1, 2**60), st.lists(st.tuples(TERMS, PAYLOADS), max_size=6))
    @settings(max_examples=150, deadline=None)
    def test_packed_entries_round_trip_with_their_indexes(
        self, first_index: int, rest: list[tuple[int, object]]
    ) -> None:
        entries = numbered(first_index, *rest)
        assert unpack_entries(pack_entries(entries), first_index) == entries

    def test_entry_encoding_is_stable(self) -> None:
        """Other versions of hraftd depend on it."""
        assert FORMAT == 1
        assert pack_entries(LOG[:2]) == (
            b"\x01"
            b"\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x01N"
            b"\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x0aCa command"
        )

    @pytest.mark.medium
    @given(st.binary(max_size=60).map(lambda data: b"\x01" + data))
    @settings(max_examples=300, deadline=None)
    def test_entry_decoder_accepts_only_canonical_encodings(self, data: bytes) -> None:
        try:
            entries = unpack_entries(data, 1)
        except CodecError:
            return
        assert pack_entries(entries) == data

    def test_truncation_within_an_entry_is_refused(self) -> None:
        """
        Data that ends in the middle of an entry is refused.

        A cut between two entries yields the entries before it.
        """
        data = pack_entries(LOG)
        whole = {len(pack_entries(LOG[:count])): count for count in range(len(LOG) + 1)}
        for length in range(len(data)):
            if length in whole:
                assert unpack_entries(data[:length], 7) == LOG[: whole[length]]
            else:
                with pytest.raises(CodecError):
                    unpack_entries(data[:length], 7)

    def test_data_with_a_corrupted_byte_never_decodes_to_the_original_entries(
        self,
    ) -> None:
        data = pack_entries(LOG)
        for position in range(len(data)):
            flipped = bytearray(data)
            flipped[position] ^= 0x41
            try:
                entries = unpack_entries(bytes(flipped), 7)
            except CodecError:
                continue
            assert entries != LOG

    @pytest.mark.parametrize(
        ("data", "why"),
        [
            (b"", "format"),
            (b"\x02", "format 2"),
            (b"\x00", "format 0"),
            (pack_entries(LOG) + b"\x00", "header of entry 11"),
            (b"\x01" + struct.pack(">QI", 1, 0), "empty"),
            (b"\x01" + struct.pack(">QI", 1, 2**32 - 1) + b"Cx", "payload of entry 7"),
            (b"\x01" + struct.pack(">QI", 0, 1) + b"N", "invalid term: 0"),
            (b"\x01" + struct.pack(">QI", 2**63, 1) + b"N", "term"),
            (b"\x01" + struct.pack(">QI", 1, 1) + b"?", "kind"),
        ],
    )
    def test_malformed_entries_are_refused_with_a_reason(
        self, data: bytes, why: str
    ) -> None:
        with pytest.raises(CodecError, match=why):
            unpack_entries(data, 7)

    @pytest.mark.parametrize("first_index", [-1, 0, 2**63 - 1, 2**63, 2**70])
    def test_out_of_range_first_index_is_refused(self, first_index: int) -> None:
        """An index must be valid in a log, and small enough to store on disk."""
        with pytest.raises(CodecError, match="index"):
            unpack_entries(pack_entries(LOG), first_index)

    def test_entries_with_a_gap_or_an_invalid_term_cannot_be_encoded(self) -> None:
        """The gap would otherwise disappear silently."""
        with pytest.raises(CodecError, match="expected entry 8, got entry 9"):
            pack_entries((LOG[0], LOG[2]))
        for term in (-1, 0, 2**63):
            with pytest.raises(CodecError, match="term"):
                pack_entries((Entry(1, term, b""),))

    def test_one_large_entry_or_thousands_of_small_entries_round_trip(self) -> None:
        entries = numbered(1, (1, b"x" * 2**20), *[(2, b"y")] * 5000)
        assert unpack_entries(pack_entries(entries), 1) == entries


def test_entries_may_reach_the_largest_index_but_not_exceed_it() -> None:
    last = 2**63 - 1
    packed = pack_entries((Entry(last, 1, b""),))
    assert unpack_entries(packed, last) == (Entry(last, 1, b""),)
    assert unpack_entries(pack_entries(()), last + 1) == ()
    with pytest.raises(CodecError):
        unpack_entries(packed, last + 1)
