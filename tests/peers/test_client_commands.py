"""Encoding and decoding of the client requests that are forwarded to the leader."""

import json

import pytest
from twisted.protocols import amp

from hraftd import errors, interfaces
from hraftd.common.encoding.entries import CodecError
from hraftd.interfaces import Applied, ReadConfirmation
from hraftd.peers.arguments import MAX_COUNT, MAX_PACKED
from hraftd.peers.boxes import MAX_BOX, PAIR_COST, REQUEST_OVERHEAD
from hraftd.peers.client_commands import (
    CLIENT_COMMANDS,
    DECLINED,
    MAX_COMMAND,
    ClientRequest,
    LeaderElsewhere,
    ReadIndex,
    decode_refusal,
    encode_refusal,
)
from hraftd.peers.forwarding_window import MAX_FORWARDED, MAX_FORWARDED_BYTES
from hraftd.raft.configuration import MembershipConflict, Server
from hraftd.raft.errors import (
    CannotTransfer,
    ChangeInProgress,
    NotLeader,
    TransferInProgress,
)
from tests.peers import request_box, response_box
from tests.peers.callers import LEADER, REQUESTS


@pytest.mark.medium
@pytest.mark.parametrize("request_", REQUESTS)
def test_every_request_round_trips(request_: interfaces.LeaderRequest) -> None:
    command = CLIENT_COMMANDS[type(request_)]
    assert command.question.read(request_box(request_)) == request_
    assert command.__name__ == type(request_).__name__


@pytest.mark.parametrize(
    ("request_", "outcome"),
    [
        (REQUESTS[0], Applied(42, {"index": 42, "found": [None, True, 1.5, "ñ\n"]})),
        (REQUESTS[0], Applied(MAX_COUNT, None)),
        (REQUESTS[0], Applied(1, "x" * (8 << 20))),
        (REQUESTS[0], Applied(1, "\ud800")),
        (interfaces.ReadIndex(ReadConfirmation.LOG), 7),
        (interfaces.RemoveServer("n4"), MAX_COUNT),
        (interfaces.TransferLeadership("n4"), 9),
    ],
)
def test_any_json_result_round_trips_whatever_its_length(
    request_: interfaces.LeaderRequest, outcome: Applied | int
) -> None:
    answer = CLIENT_COMMANDS[type(request_)].answer
    assert answer.read(response_box(request_, outcome)) == outcome


@pytest.mark.medium
def test_oversized_result_is_reported_as_an_unknown_outcome() -> None:
    """The write is not undone."""
    with pytest.raises(errors.LeadershipLost, match="index 7 is"):
        ClientRequest.answer.write(b"1", Applied(7, "x" * MAX_PACKED))


def test_largest_transaction_result_fits_in_a_response() -> None:
    """JSON needs six bytes for each of these characters."""
    values = ["\x00" * (1 << 20)] * 8
    outcome = Applied(7, {"succeeded": True, "results": [[each, 1] for each in values]})
    assert ClientRequest.answer.read(response_box(REQUESTS[0], outcome)) == outcome


@pytest.mark.parametrize("result", [None, True, False])
def test_none_and_boolean_results_are_encoded_as_in_the_first_release(
    result: object,
) -> None:
    """During an upgrade, old and new servers forward writes to each other."""
    box = response_box(REQUESTS[0], Applied(7, result))
    assert box[b"result"] == json.dumps(result).encode()
    assert ClientRequest.answer.read(box) == Applied(7, result)


@pytest.mark.parametrize("offset", [None, 0, 10**13])
def test_response_carries_the_index_offset_if_there_is_one(
    offset: int | None,
) -> None:
    box = response_box(REQUESTS[0], Applied(7, None, offset))
    assert (b"index_offset" in box) == (offset is not None)
    assert ClientRequest.answer.read(box).index_offset == offset


@pytest.mark.parametrize(
    "result",
    [
        b"",
        b"\xff",
        b"[" * 1_000_000,
        b"\x01" + b"l\0\0\0\x01" * 200_000,
        b"\x01",
        b"\x02n",
        b"9" * 100_000,
        b"{} {}",
    ],
)
def test_malformed_or_too_deeply_nested_result_raises_codec_error(
    result: bytes,
) -> None:
    with pytest.raises(CodecError):
        ClientRequest.outcome(index=1, result=result, index_offset=0)


@pytest.mark.parametrize(
    "error",
    [
        NotLeader(None),
        NotLeader(LEADER),
        NotLeader(Server("nöde", "[::1]:12000", "")),
        errors.LeadershipLost("it stepped down"),
        errors.Overloaded("too much"),
        errors.Stopped("it is stopping"),
        errors.UnreachableServer("nobody there"),
        errors.NoSuchServer("no n9"),
        errors.TransferFailed("it did not get there"),
        TransferInProgress(),
        CannotTransfer("n4 has no vote"),
        MembershipConflict("that address is taken"),
        ChangeInProgress(""),
    ],
)
def test_refusal_round_trips_with_its_class_message_and_leader(
    error: Exception,
) -> None:
    assert isinstance(error, DECLINED)
    written = encode_refusal(error)
    read = decode_refusal(type(written)(str(written)))
    assert type(read) is type(error)
    assert str(read) == str(error)
    assert getattr(read, "leader", None) == getattr(error, "leader", None)
    for command in CLIENT_COMMANDS.values():
        code = command.allErrors[type(written)]
        assert command.reverseErrors[code] is type(written)
        assert type(written) not in command.fatalErrors


def test_error_codes_never_change() -> None:
    """Nodes of different versions identify errors by these codes."""
    assert {
        code.decode(): kind.__name__ for kind, code in ReadIndex.errors.items()
    } == {
        "NOT_LEADER": "LeaderElsewhere",
        "LEADERSHIP_LOST": "LeadershipLost",
        "OVERLOADED": "Overloaded",
        "STOPPED": "Stopped",
        "MEMBERSHIP_CONFLICT": "MembershipConflict",
        "CHANGE_IN_PROGRESS": "ChangeInProgress",
        "UNREACHABLE_SERVER": "UnreachableServer",
        "NO_SUCH_SERVER": "NoSuchServer",
        "CANNOT_TRANSFER": "CannotTransfer",
        "TRANSFER_FAILED": "TransferFailed",
        "TRANSFER_IN_PROGRESS": "TransferInProgress",
    }


def test_error_message_is_sanitised_and_truncated() -> None:
    """A message must not be able to forge a log line or overflow a box."""
    wild = errors.NoSuchServer("no such\n[critical] \x1b[2J" + "x" * 100_000)
    for convert in (encode_refusal, decode_refusal):
        text = str(convert(wild))
        assert text.startswith("no such?[critical] ?[2Jx")
        assert len(text) == 1000


@pytest.mark.parametrize(
    "text",
    [
        "",
        "n3",
        "[]",
        '{"servers":[1]}',
        '{"servers": []}',
        '{"servers":[{"http":"","id":"a","raft":"a:1","suffrage":"king"}]}',
        '{"servers":[{"http":"","id":"a","raft":"a:1","suffrage":"voter"},'
        '{"http":"","id":"b","raft":"b:1","suffrage":"voter"}]}',
    ],
)
def test_refusal_with_a_malformed_leader_field_raises_codec_error(text: str) -> None:
    """Only the canonical encoding of one leader, or of none, is accepted."""
    with pytest.raises(CodecError):
        decode_refusal(LeaderElsewhere(text))


def test_forwarding_limits_are_below_the_backlog_that_pauses_reading() -> None:
    """However many requests are forwarded, the peer still reads vote requests."""
    pairs = 3 + MAX_FORWARDED_BYTES // amp.MAX_VALUE_LENGTH
    many = MAX_FORWARDED_BYTES + MAX_FORWARDED * (
        REQUEST_OVERHEAD + 3 * (PAIR_COST + 64)
    )
    one = MAX_COMMAND + REQUEST_OVERHEAD + 3 * pairs * (PAIR_COST + 64)
    assert many + (PAIR_COST + 64) * pairs < MAX_BOX / 2
    assert one < MAX_BOX - (4 << 20)
