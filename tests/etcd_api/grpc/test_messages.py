"""Bad messages are refused alike by every supported version of ``protobuf``."""

import pytest

from hraftd.common.steps import run_to_completion
from hraftd.node.etcd_api.grpc import messages
from hraftd.node.etcd_api.protobuf import CLASSES
from hraftd.server.requests.refusals import Refusal
from tests.etcd_api.grpc import message

#: Opens a group, in a field that no message has.
GROUP = b"\x7b"


@pytest.mark.parametrize(
    ("kind", "data"),
    [("Put", GROUP * 3000), ("Authenticate", b"\x0a\x01\xff")],
    ids=["deep nesting", "invalid UTF-8"],
)
def test_bad_message_is_refused(kind: str, data: bytes) -> None:
    with pytest.raises(Refusal, match="not a valid protocol buffer"):
        messages.decode_at_once(kind, data, 128)
    with pytest.raises(Refusal, match="not a valid protocol buffer"):
        list(messages.decode(kind, data, 128))


@pytest.mark.parametrize("revisions", [[7, 7, 7], [7, 7, 77], [77, 7], [7]])
def test_response_to_many_puts_has_each_revision(revisions: list[int]) -> None:
    puts = [
        f'{{"response_put":{{"header":{{"revision":"{it}"}}}}}}' for it in revisions
    ]
    json = f'{{"succeeded":true,"responses":[{",".join(puts)}]}}'
    responses = [(3, message((2, message((1, message((3, it))))))) for it in revisions]
    assert messages.encode("TxnResponse", json) == message((2, 1), *responses)


def test_long_request_pauses_by_its_parts_and_not_by_the_size_of_its_values() -> None:
    def pauses(data: bytes) -> int:
        return len([*messages.decode("Txn", data, 10_000)])

    def puts(count: int, size: int) -> bytes:
        return message((2, message((2, message((1, b"k"), (2, bytes(size))))))) * count

    assert pauses(puts(100, 2000)) <= 3
    assert pauses(puts(5000, 0)) >= len(puts(5000, 0)) // messages.SLICE_BYTES - 1
    assert pauses(puts(10, 2 * messages.SLICE_BYTES)) >= 10
    unknown_fields = message((15, 1)) * 10 * messages.SLICE_BYTES
    assert pauses(unknown_fields) >= len(unknown_fields) // messages.SLICE_BYTES - 1


@pytest.mark.parametrize("number", [0, 1, 127, 128, 2**14, 2**63 - 1])
def test_header_is_what_the_protobuf_library_reads(number: int) -> None:
    header = 2**64 - 1, number, number, number // 2
    it = CLASSES["HeaderResponse"].FromString(messages.encode_header(header)).header
    assert (it.cluster_id, it.member_id, it.revision, it.raft_term) == header


def test_long_request_may_have_unknown_fields_with_two_byte_tags() -> None:
    value = bytes(2 * messages.SLICE_BYTES)
    data = message((16, 3), (1, b"k"), (99, value), (2, value))
    in_steps = run_to_completion(messages.decode("Put", data, 128))
    assert in_steps == messages.decode_at_once("Put", data, 128)
