"""
The schemas of all JSON objects in the OpenAPI document.

Objects in requests are closed: the node rejects unknown properties. Objects in
responses are open, because later versions may add properties.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from hraftd.common.parsing import MAX_TTL_SECONDS
from hraftd.node.kv.records import Mark, Versioned
from hraftd.node.status import NodeStatus
from hraftd.node.web.parsing.operations import FORMS, is_optional
from hraftd.server.requests.error_codes import ErrorCode

if TYPE_CHECKING:
    from hraftd.node.kv.declarations import Syntax
    from hraftd.node.web.parsing.operations import Form

type Json = "dict[str, Any]"

#: A TTL as text: seconds, or a number with a unit.
TTL_PATTERN = r"^[1-9][0-9]{0,7}(\.[0-9]{1,20})?$|^[1-9][0-9]{0,2}(ms|s|m|h|d)$"


def ref(name: str, kind: str = "schemas") -> Json:
    """Return a reference to a component of the document."""
    return {"$ref": f"#/components/{kind}/{name}"}


def _object(properties: Json, *optional: str, **more: Any) -> Json:
    """Return an object schema whose properties are required unless marked optional."""
    required = [name for name in properties if name not in optional]
    described: Json = {"type": "object", "properties": properties, **more}
    if required:
        described["required"] = required
    return described


def _request_object(properties: Json, *optional: str, **more: Any) -> Json:
    """Return the schema of a request object, which rejects unknown properties."""
    return _object(properties, *optional, additionalProperties=False, **more)


def _list_of(items: Json) -> Json:
    return {"type": "array", "items": items}


def _nullable(*kinds: str) -> Json:
    return {"type": [*kinds, "null"]}


_STRING: Json = {"type": "string"}
_FLAG: Json = {"type": "boolean"}
_COUNT: Json = {"type": "integer", "minimum": 0}
_INDEX: Json = {
    "type": "integer",
    "minimum": 0,
    "maximum": 2**63 - 1,
    "description": "The position of an entry in the log.",
}
_KEY: Json = {
    "type": "string",
    "minLength": 1,
    "maxLength": 1024,
    "description": "1 to 1,024 bytes of UTF-8, unless configured otherwise.",
}
_VALUE: Json = {
    "type": "string",
    "maxLength": 1 << 20,
    "description": "Up to 1 MiB of UTF-8, unless configured otherwise.",
}
_TTL: Json = {
    "type": ["number", "string"],
    "exclusiveMinimum": 0,
    "maximum": MAX_TTL_SECONDS,
    "pattern": TTL_PATTERN,
    "description": "Time until the key expires: seconds, or a duration such as 30m.",
}
MARK: Json = {"type": "string", "enum": [mark.label for mark in Mark]}
_TTL_LEFT: Json = {
    "type": "number",
    "minimum": 0,
    "description": "Seconds until the key expires; absent if it has no TTL.",
}
_TIME: Json = {**_nullable("string"), "format": "date-time"}
_NODE_ID: Json = {"type": "string", "pattern": r"^[\w.:\[\]-]{1,128}$"}
_ADDRESS: Json = {"type": "string", "description": "host:port"}
_SUFFRAGE: Json = {"enum": ["voter", "learner", "nonvoter"]}
#: A retry after a restore may lack the value.
_FOUND: Json = {"value": _nullable("string"), "index": _nullable("integer")}
_MEMBER: Json = {
    "id": _STRING,
    "raft": _ADDRESS,
    "http": _ADDRESS,
    "suffrage": _SUFFRAGE,
    "match_index": _nullable("integer"),
    "last_contact_ms": _nullable("integer"),
    "waits_for": _nullable("string"),
}
_SLOW_PART: Json = _object(
    {
        "part": {"enum": ["disk", "link"]},
        "id": _STRING,
        "problem": _STRING,
        "seconds": {"type": "number"},
        "message": _STRING,
    }
)
_PLACE: Json = _object({"id": _STRING, "address": _nullable("string")})
_LEADER: Json = _object({"id": _STRING, "http": _ADDRESS, "raft": _ADDRESS})
_ERROR: Json = {
    "error": {**_STRING, "description": "The error message."},
    "code": ref("ErrorCode"),
}
_REASON: Json = {"reason": {**_STRING, "description": "How the leadership was lost."}}
_WRONG_CLUSTER: Json = {
    "cluster": {"type": ["string", "null"]},
    "recovered": {"type": "boolean"},
    "restored": {"type": "boolean"},
}
_CAUSE: Json = {"cause": {**_STRING, "description": "Refines the code of some 503s."}}
_TOO_OLD: Json = {
    "index": {**_INDEX, "description": "The write has not run up to this index."},
    "remembered_seconds": {
        **_nullable("number"),
        "description": "No idempotency key younger than this has been forgotten.",
    },
}
_EXCEPTION: Json = {
    "exception": _object(
        {
            "type": _STRING,
            "message": _STRING,
            "classes": _list_of(_STRING),
            "args": _list_of({}),
            "attributes": {"type": "object"},
        },
        description="What a method of a replicated class has raised.",
    )
}


def _status(**special: Json) -> Json:
    """
    Return the schema of :class:`~hraftd.node.status.NodeStatus`.

    :param special: the schemas of the fields that their types do not describe.
    """
    by_type: dict[object, Json] = {
        bool: _FLAG,
        int: _COUNT,
        str: _STRING,
        bool | None: _nullable("boolean"),
        int | None: _nullable("integer"),
        str | None: _nullable("string"),
        tuple[str, ...]: _list_of(_STRING),
    }

    def schema_of(field: msgspec.structs.FieldInfo) -> Json:
        if field.name in special:
            return special[field.name]
        return _INDEX if field.name.endswith("_index") else by_type[field.type]

    fields = msgspec.structs.fields(NodeStatus)
    return _object({field.name: schema_of(field) for field in fields})


def _operation(form: Form) -> Json:
    """Return the schema of an operation that is derived from its declaration."""
    fields = {name: _field(name, kind) for name, kind in form.fields.items()}
    return _request_object({form.syntax.name: _KEY, **fields})


def _field(name: str, kind: object) -> Json:
    common = {"value": _VALUE, "ttl": _TTL}.get(name)
    if common is None:
        return msgspec.json.schema(kind)
    return {"anyOf": [common, {"type": "null"}]} if is_optional(kind) else common


def _result(syntax: Syntax) -> Json:
    """Return the schema of what a response says about an operation."""
    if syntax.result_type is Versioned:
        return _object({syntax.name: _STRING, **_FOUND}, "value")
    result = msgspec.json.schema(syntax.result_type)
    return _object({syntax.name: _STRING, syntax.result_field: result})


#: All schemas by name.
SCHEMAS: Json = {
    "Error": _object(
        {**_ERROR, **_REASON, **_EXCEPTION, **_TOO_OLD, **_CAUSE, **_WRONG_CLUSTER},
        "cause",
        "reason",
        "exception",
        *_TOO_OLD,
        *_WRONG_CLUSTER,
    ),
    "ErrorCode": {
        "type": "string",
        "description": (
            "What went wrong; ``docs/reference/errors.rst`` explains each code. "
            "Codes never change, but a later version may add more."
        ),
        # The last alternative keeps generated clients from rejecting a later code.
        "anyOf": [{"enum": [code.value for code in ErrorCode]}, _STRING],
    },
    "Key": _KEY,
    "NodeId": _NODE_ID,
    "Leader": _LEADER,
    "NotLeader": _object({**_ERROR, "leader": ref("Leader")}),
    "Doubtful": _object(
        {**_ERROR, "outcome": {"const": "unknown"}, **_REASON}, "reason"
    ),
    "NotMet": _object({**_ERROR, **_FOUND}, "value"),
    "Compacted": _object({**_ERROR, "first": _INDEX}),
    "Arguments": {"type": "object", "description": "The arguments, by name."},
    "Result": _object(
        {
            "result": {"description": "What the method has returned."},
            "zones": {"description": "Its time zones, for the Python client."},
            "lossy": {"description": "Whether that client would get another value."},
        },
        "zones",
        "lossy",
    ),
    "Written": _object({"index": _INDEX}),
    "Deleted": _object({"index": _INDEX, "deleted": _FLAG}),
    "DeletedKeys": _object({"index": _INDEX, "deleted": _COUNT}),
    "Value": {
        "type": "object",
        "minProperties": 1,
        "maxProperties": 1,
        "additionalProperties": _STRING,
        "description": "The key and its value.",
    },
    "Pairs": {
        "type": "object",
        "minProperties": 1,
        "maxProperties": 100_000,
        "propertyNames": _KEY,
        "additionalProperties": _VALUE,
        "description": "The keys to set and their values.",
    },
    "Page": _object(
        {
            "index": _INDEX,
            "keys": _list_of(
                _object(
                    {
                        "key": _STRING,
                        "value": _STRING,
                        "index": _INDEX,
                        "ttl": _TTL_LEFT,
                        "ephemeral": MARK,
                    },
                    "ttl",
                    "ephemeral",
                )
            ),
            "more": _FLAG,
            "cluster": _STRING,
            "left_out": _STRING,
        },
        "cluster",
        "left_out",
    ),
    "Condition": {
        "oneOf": [
            _request_object({"key": _KEY, "exists": _FLAG}),
            _request_object({"key": _KEY, "value": _VALUE}),
            _request_object({"key": _KEY, "index": _INDEX}),
        ]
    },
    "Operation": {
        # Generated clients may number the alternatives, so each keeps its position.
        "oneOf": [
            _request_object({"set": _KEY, "value": _VALUE, "ttl": _TTL}, "ttl"),
            *map(_operation, FORMS[:2]),
            _request_object({"set": _KEY, "value": _VALUE, "keep_ttl": _FLAG}),
            *map(_operation, FORMS[2:]),
        ]
    },
    "Transaction": _request_object(
        {
            "if": _list_of(ref("Condition")),
            "then": _list_of(ref("Operation")),
            "else": _list_of(ref("Operation")),
        },
        *("if", "else"),
        description=(
            "A list may change each key only once. A transaction may have at most "
            "10,000 conditions and operations in total."
        ),
    ),
    "Ran": _object(
        {
            "index": _INDEX,
            "ran": {"enum": ["then", "else"]},
            "results": _list_of(
                {
                    "oneOf": [
                        _object({"set": _STRING, "index": _INDEX}),
                        *(_result(form.syntax) for form in FORMS),
                    ]
                }
            ),
        }
    ),
    "Status": _status(
        me=_PLACE,
        leader={"oneOf": [_PLACE, {"type": "null"}]},
        followers=_list_of(_PLACE),
        # Only a reader of a malformed status sees no version.
        version=_STRING,
        role={
            "enum": [
                *("leader", "follower", "pre-candidate", "candidate"),
                *("learner", "nonvoter", "removed"),
            ]
        },
        last_applied=_INDEX,
        history_start=_INDEX,
        members=_list_of(_object({**_MEMBER, "version": _nullable("string")})),
        slow=_list_of(_SLOW_PART),
        other_clusters=_list_of(
            _object({"cluster": _STRING, "addresses": _list_of(_STRING)})
        ),
        log={"type": "object"},
    ),
    "Nodes": _object(
        {
            "nodes": _list_of(
                _object(
                    {
                        **_MEMBER,
                        "role": {"enum": ["leader", "follower", "learner", "nonvoter"]},
                        "reachable": _FLAG,
                    }
                )
            ),
            "leader": _nullable("string"),
            "leaderless": _nullable("string"),
            "me": _STRING,
            "failures_tolerated": _nullable("integer"),
            "slow": _list_of(_SLOW_PART),
        }
    ),
    "Join": _request_object(
        {
            "id": _NODE_ID,
            "addr": {**_ADDRESS, "minLength": 1},
            "http": _ADDRESS,
            "voter": _FLAG,
        },
        *("http", "voter"),
    ),
    "Changed": _object({"index": _INDEX, "id": _STRING}),
    "Successor": _request_object({"id": _NODE_ID}, "id"),
    "Led": _object({"leader": {"oneOf": [_LEADER, {"type": "null"}]}, "term": _COUNT}),
    "Snapshot": _object({"index": _INDEX, "term": _COUNT, "bytes": _COUNT}),
    "Restored": _object(
        {"index": _INDEX, "keys": _COUNT, "warnings": _list_of(_STRING)}
    ),
    "Users": _object(
        {"version": _STRING, "revision": _COUNT, "text": _STRING, "file": _STRING}
    ),
    "UsersChange": _request_object({"version": _STRING, "text": _STRING}),
    "UsersReplaced": _object({"version": _STRING, "revision": _COUNT}),
    "Change": _object(
        {
            "write": {**_STRING, "description": "The write's name for ``/undo``."},
            "index": _INDEX,
            "time": _TIME,
            "user": _nullable("string"),
            "address": _nullable("string"),
            "key": _STRING,
            "old_value": _nullable("string"),
            "value": _nullable("string"),
            "temporary": _FLAG,
        }
    ),
    "History": _object(
        {
            "index": _INDEX,
            "complete_after": _INDEX,
            "complete_after_time": _TIME,
            "changes": _list_of(ref("Change")),
            "more": _FLAG,
        }
    ),
    "Export": _object(
        {
            "index": _INDEX,
            "values": {"type": "object", "additionalProperties": _STRING},
            "next": _nullable("string"),
        }
    ),
    "Undo": _object(
        {"changes": _list_of(ref("Change")), "transaction": ref("Transaction")}
    ),
    "KeptPrefixes": _object({"prefixes": _list_of(_STRING)}),
    "Nothing": _request_object({}),
    "Description": {"type": "object"},
    "EtcdError": _object(
        {"error": _STRING, "code": {"type": "integer", "description": "gRPC's code."}}
    ),
    "Etcd": {
        "type": "object",
        "description": (
            "The same as in etcd's JSON API; ``docs/reference/etcd.rst`` lists the "
            "supported features."
        ),
        "externalDocs": {
            "url": "https://etcd.io/docs/v3.4/dev-guide/api_grpc_gateway/"
        },
    },
    "Alive": _object({"alive": {"const": True}}),
    "Ready": _object({"ready": {"const": True}}),
}
