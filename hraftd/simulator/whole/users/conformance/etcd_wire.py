"""Converts the messages of :mod:`.etcd_model` to and from JSON and protocol buffers."""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator
    from random import Random

    from hraftd.simulator.whole.users.conformance.etcd_model import Message

#: The members of each enumeration, by the name of its field.
_ENUMS = {
    "sort_order": ("NONE", "ASCEND", "DESCEND"),
    "sort_target": ("KEY", "VERSION", "CREATE", "MOD", "VALUE"),
    "target": ("VERSION", "CREATE", "MOD", "VALUE", "LEASE"),
    "result": ("EQUAL", "GREATER", "LESS", "NOT_EQUAL"),
    "filters": ("NOPUT", "NODELETE"),
    "type": ("PUT", "DELETE"),
}
_BYTES = "key", "range_end", "value", "keys", "blob"
_TEXT = "cancel_reason", "name", "peerURLs", "clientURLs"
_REPEATED = (
    *("kvs", "prev_kvs", "responses", "keys", "leases", "events", "members"),
    *("peerURLs", "clientURLs"),
)

#: The fields of each message in etcd's ``rpc.proto``, numbered from 1 unless a number
#: is given. A message is named after its method, or after a field that holds it.
_MESSAGES = {
    "header": "cluster_id member_id revision raft_term",
    "kv kvs prev_kv prev_kvs": "key create_revision mod_revision version value lease",
    "range request_range": "key range_end limit revision sort_order sort_target "
    "serializable keys_only count_only min_mod_revision max_mod_revision "
    "min_create_revision max_create_revision",
    "response_range": "header kvs more count",
    "put request_put": "key value lease prev_kv ignore_value ignore_lease",
    "response_put": "header prev_kv",
    "delete_range request_delete_range": "key range_end prev_kv",
    "response_delete_range": "header deleted prev_kvs",
    "compare": "result target key version create_revision mod_revision value lease "
    "64=range_end",
    "success failure": "request_range request_put request_delete_range request_txn",
    "responses": "response_range response_put response_delete_range response_txn",
    "txn request_txn": "compare success failure",
    "response_txn": "header succeeded responses",
    "compact": "revision physical",
    "grant": "TTL ID",
    "revoke keepalive leases": "ID",
    "timetolive": "ID keys",
    "response_compact response_revoke": "header",
    "response_grant response_keepalive": "header ID TTL",
    "response_timetolive": "header ID TTL grantedTTL keys",
    "response_leases": "header leases",
    "members": "ID name peerURLs clientURLs",
    "response_members": "header members",
    "watch": "create_request cancel_request progress_request",
    "create_request": "key range_end start_revision progress_notify filters prev_kv "
    "watch_id fragment",
    "cancel_request progress_request": "watch_id",
    "response_watch": "header watch_id created canceled compact_revision cancel_reason "
    "fragment 11=events",
    "response_snapshot": "header remaining_bytes blob",
    "events": "type kv prev_kv",
}
_NUMBERS = {
    message: {
        field.rpartition("=")[2]: int(field.rpartition("=")[0] or number)
        for number, field in enumerate(fields.split(), 1)
    }
    for messages, fields in _MESSAGES.items()
    for message in messages.split()
}


def to_json(value: Any, rng: Random, name: str = "") -> Any:
    """Convert a request, choosing among the spellings that etcd accepts."""
    match value:
        case dict():
            return {_spelled(k, rng): to_json(v, rng, k) for k, v in value.items()}
        case list():
            return [to_json(each, rng, name) for each in value]
        case bytes():
            return b64encode(value).decode()
        case str():
            return rng.choice((value, _ENUMS[name].index(value)))
        case bool():
            return value
    return rng.choice((value, str(value)))


def _spelled(name: str, rng: Random) -> str:
    if rng.random() < 0.97:
        return name
    return re.sub("_(.)", lambda match: match[1].upper(), name)


def from_json(value: Any, name: str = "") -> Any:
    match value:
        case dict():
            return {k: from_json(v, k) for k, v in value.items()}
        case list():
            return [from_json(each, name) for each in value]
        case str() if name in _BYTES:
            return b64decode(value)
        case str() if name not in (*_TEXT, *_ENUMS):
            return int(value)
    return value


def _varint(number: int) -> bytes:
    number = number % 2**64
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes((*encoded, number))


def to_protobuf(message: str, fields: Message) -> bytes:
    parts = []
    for name, values in fields.items():
        tag = _NUMBERS[message][name] << 3
        for value in values if isinstance(values, list) else [values]:
            if isinstance(value, dict | bytes):
                data = value if isinstance(value, bytes) else to_protobuf(name, value)
                parts += [_varint(tag | 2), _varint(len(data)), data]
            else:
                number = _ENUMS[name].index(value) if name in _ENUMS else value
                parts += [_varint(tag), _varint(number)]
    return b"".join(parts)


def _fields(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    position = 0

    def varint() -> int:
        nonlocal position
        number = shift = 0
        while True:
            byte = data[position]
            position = position + 1
            number = number | (byte & 0x7F) << shift
            shift = shift + 7
            if byte < 0x80:
                return number

    while position < len(data):
        tag = varint()
        number = varint()
        if tag & 7:
            position += number
            yield tag >> 3, data[position - number : position]
        else:
            yield tag >> 3, number


def from_protobuf(message: str, data: bytes) -> Message:
    names = {number: name for name, number in _NUMBERS[message].items()}
    fields: Message = {}
    for number, raw in _fields(data):
        name = names[number]
        value: object = raw
        if isinstance(raw, int):
            is_negative = raw >= 2**63 and message not in ("header", "members")
            value = _ENUMS[name][raw] if name in _ENUMS else raw - 2**64 * is_negative
        elif name not in _BYTES:
            value = raw.decode() if name in _TEXT else from_protobuf(name, raw)
        fields[name] = [*fields.get(name, ()), value] if name in _REPEATED else value
    return fields
