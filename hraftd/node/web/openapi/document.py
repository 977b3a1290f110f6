"""
The OpenAPI 3.1 document of the whole HTTP API.

It is written by hand because it deliberately promises less than the code does: only
what clients may rely on. One test compares its paths with the routes in
:mod:`hraftd.node.web.routes`. Another sends the requests that it describes to a running
node, and checks the responses.

``docs/reference/http-api.rst`` is the more detailed reference for human readers.
"""

from __future__ import annotations

import json
from functools import cache

from hraftd.common.parsing import READ_LEVELS
from hraftd.node.kv.indexes import MAX_BUMPED_INDEX
from hraftd.node.web.monitoring.probe_paths import PROBE_PATHS
from hraftd.node.web.openapi.schemas import MARK, SCHEMAS, TTL_PATTERN, Json, ref
from hraftd.node.web.parsing.target import MAX_PAGE_KEYS

_STRING: Json = {"type": "string"}


# Responses.

_RETRY_AFTER: Json = {"Retry-After": {"required": True, "schema": {"type": "integer"}}}
_ETAG: Json = {
    "ETag": {
        "description": "The index of the key's last change, in quotes.",
        "schema": {"type": "string", "pattern": '^"[0-9]+"$'},
    }
}
_TTL_LEFT: Json = {
    "Hraftd-TTL": {
        "description": "Seconds until the key expires; absent if it has no TTL.",
        "schema": {"type": "number"},
    },
    "Hraftd-Ephemeral": {
        "description": "The key's mark; absent unless it belongs to a running program.",
        "schema": MARK,
    },
}
_FALLBACK: Json = {
    "Hraftd-Fallback": {
        "description": "Present if the read named no level and the node could not "
        "reach a leader, so that the result may be stale.",
        "schema": {"type": "string", "enum": ["local"]},
    }
}

#: The description and body schema of each error, keyed by status.
_ERRORS = {
    "307": ("The leader's address, if ``redirect`` was requested.", "NotLeader"),
    "400": ("The request is invalid.", "Error"),
    "401": ("The credentials are missing or wrong (secure clusters only).", "Error"),
    "403": ("The user or the originating page is not allowed to do this.", "Error"),
    "404": ("There is no such key, member or method.", "Error"),
    "409": ("The request conflicts with the current state.", "Error"),
    "410": ("The index is too old, or belongs to another cluster.", "Compacted"),
    "412": (
        "A precondition failed. The body has the current value.",
        "NotMet",
    ),
    "413": ("The body, or something in it, is too large.", "Error"),
    "415": ("The body is compressed, or is a multipart form.", "Error"),
    "421": ("This node is not the leader. Nothing was changed.", "NotLeader"),
    "422": (
        "The idempotency key was already used for a different request, or a method of "
        "a replicated class has raised an exception.",
        "Error",
    ),
    "429": ("Too many wrong passwords from this address.", "Error"),
    "500": ("An internal error; see the node's log.", "Error"),
    "503": ("Try again later. Nothing was changed.", "Error"),
    "504": ("The request may or may not have taken effect.", "Doubtful"),
}

_ERROR_HEADERS: Json = {
    "307": {"Location": {"required": True, "schema": _STRING}},
    "401": {"WWW-Authenticate": {"required": True, "schema": _STRING}},
    "412": _ETAG,
    "429": _RETRY_AFTER,
    "503": _RETRY_AFTER,
}

#: The errors of a request that only the leader can serve.
_LEADER_ERRORS = (307, 421, 503, 504)
#: The errors of such a request if it has a body.
_BODY_ERRORS = (413, 415, *_LEADER_ERRORS)
#: The errors of a write to keys, which may also have an idempotency key.
_WRITE_ERRORS = (409, 422, *_BODY_ERRORS)
#: The errors that any route can return.
_COMMON_ERRORS = (400, 401, 403, 409, 429, 500)


def _in_json(schema: str) -> Json:
    return {"content": {"application/json": {"schema": ref(schema)}}}


def _response(description: str, schema: str, headers: Json | None = None) -> Json:
    described = {"description": description, **_in_json(schema)}
    return {**described, "headers": headers} if headers else described


def _success(schema: str, headers: Json | None = None) -> Json:
    return _response("Success.", schema, headers)


def _json_body(schema: str, *, required: bool = True) -> Json:
    return {"required": required, **_in_json(schema)}


def _raw(description: str, *kinds: str) -> Json:
    """Describe a non-JSON request or response body with the given content types."""
    content = {kind: {"schema": _STRING} for kind in kinds}
    return {"description": description, "content": content}


#: The response to a conditional request for a version that the client already has.
_NOT_MODIFIED: Json = {"description": "The client already has the current value."}


# Parameters.


def _parameter(
    location: str, name: str, description: str, schema: Json, *, required: bool = False
) -> Json:
    described: Json = {"name": name, "in": location, "description": description}
    if required or location == "path":
        described["required"] = True
    return {**described, "schema": schema}


def _text(pattern: str) -> Json:
    return {"type": "string", "pattern": pattern}


_FLAG: Json = {"type": "string", "enum": ["", "1", "true", "yes", "0", "false", "no"]}
_LEVEL: Json = {"type": "string", "enum": [*READ_LEVELS]}
_LIMIT: Json = {"type": "integer", "minimum": 1, "maximum": MAX_PAGE_KEYS}
_DURATION = _text(r"^[0-9]{1,9}(\.[0-9]{1,9})?(ms|s|m|h)?$")
_TTL = _text(TTL_PATTERN)
_TAGS = _text(r'^(\*|(W/)?"[0-9]+"([ \t]*,[ \t]*(W/)?"[0-9]+")*)$')
_INDEX = _text("^[0-9]{1,18}$")
_FILE = _text(r"^[a-z-]{1,40}\.(css|js|svg)$")
_METHOD = _text("^[A-Za-z_][A-Za-z0-9_]*$")
_TOKEN = _text("^[!-~]{1,128}$")

#: All parameters, keyed by the name under which operations refer to them.
_PARAMETERS = {
    "key": _parameter(
        "path",
        "key",
        "The key, percent-encoded. Slashes do not need to be encoded.",
        ref("Key"),
    ),
    "id": _parameter("path", "id", "The id of a member.", ref("NodeId")),
    "method": _parameter("path", "method", "The name of a method.", _METHOD),
    "age": _parameter(
        "query",
        "age",
        "For a retry with an ``Idempotency-Key``: an upper bound on the seconds since "
        "the first attempt. If the key may have been forgotten, the response is a 409 "
        "and the command does not run.",
        {"type": "number", "minimum": 0},
    ),
    "class": _parameter(
        "query", "class", "Refuse the request if the class has another name.", _STRING
    ),
    "file": _parameter("path", "file", "The name of a static file.", _FILE),
    "forward": _parameter(
        "query", "forward", "On a follower, forward the request to the leader.", _FLAG
    ),
    "redirect": _parameter(
        "query", "redirect", "On a follower, redirect to the leader with a 307.", _FLAG
    ),
    "serializable": _parameter(
        "query", "serializable", "Check only this node, not its leader.", _FLAG
    ),
    "exclude": _parameter(
        "query", "exclude", "An etcd alarm or check to disregard; repeatable.", _STRING
    ),
    "verbose": _parameter("query", "verbose", "List the checks that pass.", _STRING),
    "level": _parameter(
        "query",
        "level",
        "How fresh the result must be. The default is lease, or local if the node "
        "cannot reach a leader.",
        _LEVEL,
    ),
    "query_level": _parameter(
        "query",
        "level",
        "With local, the member needs no majority, but the result may be stale.",
        {"type": "string", "enum": ["linearizable", "local"]},
    ),
    "freshness": _parameter(
        "query",
        "freshness",
        "Read this node's own copy, but fail if it may be older than this.",
        _DURATION,
    ),
    "ttl": _parameter(
        "query",
        "ttl",
        "Time until the keys expire: seconds, or a duration such as 30m.",
        _TTL,
    ),
    "new_ttl": _parameter(
        "query",
        "ttl",
        "The new TTL, counted from now: seconds, a duration such as 30m, or none to "
        "remove the TTL.",
        {"anyOf": [_TTL, {"const": "none"}]},
        required=True,
    ),
    "keep_ttl": _parameter(
        "query", "keep_ttl", "Leave the key's TTL unchanged.", _FLAG
    ),
    "raw": _parameter("query", "raw", "Return the bare value as text/plain.", _FLAG),
    "deleted_prefix": _parameter(
        "query",
        "prefix",
        "Delete the keys that start with this prefix.",
        ref("Key"),
        required=True,
    ),
    "prefix": _parameter(
        "query", "prefix", "Include only keys that start with this prefix.", _STRING
    ),
    "kept_prefix": _parameter(
        "query", "prefix", "The prefix of the keys.", ref("Key"), required=True
    ),
    "one_key": _parameter("query", "key", "Include this key.", ref("Key")),
    "changed_since": _parameter(
        "query", "since", "Include only changes at most this old.", _DURATION
    ),
    "values_at": _parameter(
        "query", "at", "Read the values at this index.", _INDEX, required=True
    ),
    "write": _parameter(
        "query",
        "write",
        "The write's index, with its number if it shares that, as in 318.2.",
        _text(r"^[1-9][0-9]{0,17}(\.[1-9][0-9]{0,5})?$"),
        required=True,
    ),
    "after_key": _parameter(
        "query", "after", "Include only keys that sort after this key.", _STRING
    ),
    "at": _parameter(
        "query", "at", "Read the state at the first page's index.", _INDEX
    ),
    "at_cluster": _parameter(
        "query", "cluster", "With at: the first page's cluster.", _STRING
    ),
    "limit": _parameter(
        "query", "limit", "The maximum number of keys; 100 by default.", _LIMIT
    ),
    "after": _parameter(
        "query", "after", "Include only changes after this index.", _INDEX
    ),
    "bump_index": _parameter(
        "query",
        "bump_index",
        "Raise the cluster's index by at least this much.",
        {"type": "integer", "minimum": 0, "maximum": MAX_BUMPED_INDEX},
    ),
    "allow_other_cluster": _parameter(
        "query",
        "allow_other_cluster",
        "Accept the backup of an unrelated cluster, even if this cluster has data.",
        _FLAG,
    ),
    "resume_ttls": _parameter(
        "query",
        "resume_ttls",
        "Give keys the time that they had left when the backup was taken.",
        _FLAG,
    ),
    "last_event_id": _parameter(
        "header",
        "Last-Event-ID",
        "Resume after this index. Overrides ``after``.",
        _INDEX,
    ),
    "cluster": _parameter(
        "header",
        "Hraftd-Cluster",
        "The id of the cluster that issued the index.",
        _STRING,
    ),
    "heartbeat": _parameter(
        "header",
        "Hraftd-Heartbeat",
        "``true`` asks for a ``heartbeat`` event every two seconds.",
        _STRING,
    ),
    "partial": _parameter(
        "header",
        "Hraftd-Partial",
        "``true`` leaves out the keys that the user may not read, instead of refusing.",
        _STRING,
    ),
    "applicant": _parameter(
        "header",
        "Hraftd-Applicant",
        "Sent by a node that asks for itself, so that it keeps its voting status.",
        {"type": "string", "enum": ["new", "member"]},
    ),
    "recovered": _parameter(
        "header",
        "Hraftd-Recovered",
        "Sent by a recovered node, with its address, so that an empty node waits.",
        _STRING,
    ),
    "force": _parameter(
        "query",
        "force",
        "Remove the member even if the cluster would lose its majority.",
        _FLAG,
    ),
    "if_match": _parameter(
        "header",
        "If-Match",
        "Proceed only if the key has one of these indexes.",
        _TAGS,
    ),
    "if_none_match": _parameter(
        "header",
        "If-None-Match",
        "Proceed only if the key has none of these indexes.",
        _TAGS,
    ),
    "token": _parameter(
        "header",
        "Idempotency-Key",
        "Makes retries safe: repeating a request with the same key has no further "
        "effect and returns the original response.",
        _TOKEN,
    ),
    "ephemeral": _parameter(
        "header",
        "Hraftd-Ephemeral",
        "Mark the keys that this write sets as belonging to a running program.",
        MARK,
    ),
    "since": _parameter(
        "header",
        "Hraftd-Since",
        "With an ``Idempotency-Key``: an index that the client saw before its first "
        "attempt. If the key may have been forgotten since, the response is a 409.",
        {"type": "integer", "minimum": 0, "maximum": 10**18 - 1},
    ),
}


# Routes.


def _operation(
    *,
    operation_id: str,
    summary: str,
    response: Json,
    errors: tuple[int, ...] = (),
    parameters: tuple[str, ...] = (),
    body: Json | None = None,
    not_modified: Json | None = None,
) -> Json:
    """
    Return an OpenAPI operation, which describes one HTTP method on one path.

    :param response: the response with status 200.
    :param errors: the error statuses, in addition to :data:`_COMMON_ERRORS`.
    :param parameters: keys of :data:`_PARAMETERS`.
    :param body: the request body, if there is one.
    :param not_modified: the response with status 304, if there is one.
    """
    responses = {"200": response}
    if not_modified is not None:
        responses["304"] = not_modified
    for code in sorted({*errors, *_COMMON_ERRORS}):
        responses[str(code)] = ref(str(code), "responses")
    operation: Json = {
        "operationId": operation_id,
        "summary": summary,
        "responses": responses,
    }
    if parameters:
        operation["parameters"] = [ref(name, "parameters") for name in parameters]
    if body is not None:
        operation["requestBody"] = body
    return operation


#: The paths of etcd's JSON API, which :mod:`hraftd.node.etcd_api.api` serves. Their
#: schemas are defined by etcd and are not repeated here.
_ETCD_PATHS = (
    "kv/range",
    "kv/put",
    "kv/deleterange",
    "kv/txn",
    "kv/compaction",
    "watch",
    "lease/grant",
    "lease/keepalive",
    "lease/revoke",
    "lease/timetolive",
    "lease/leases",
    "kv/lease/grant",
    "kv/lease/keepalive",
    "kv/lease/revoke",
    "kv/lease/timetolive",
    "kv/lease/leases",
    "lock/lock",
    "lock/unlock",
    "election/campaign",
    "election/proclaim",
    "election/resign",
    "election/leader",
    "election/observe",
    "cluster/member/list",
    "cluster/member/add",
    "cluster/member/promote",
    "cluster/member/remove",
    "cluster/member/update",
    "maintenance/status",
    "maintenance/alarm",
    "maintenance/defragment",
    "maintenance/hashkv",
    "maintenance/transfer-leadership",
    "auth/authenticate",
    "auth/status",
    "auth/enable",
    "auth/disable",
    "auth/tokens/revoke",
    "auth/user/add",
    "auth/user/get",
    "auth/user/list",
    "auth/user/delete",
    "auth/user/changepw",
    "auth/user/grant",
    "auth/user/revoke",
    "auth/role/add",
    "auth/role/get",
    "auth/role/list",
    "auth/role/delete",
    "auth/role/grant",
    "auth/role/revoke",
)


def _etcd_operation(name: str) -> Json:
    return {
        "operationId": f"etcd_{name.replace('/', '_')}",
        "summary": f"The etcd operation {name}",
        "description": f"Also available as /v3beta/{name}.",
        "requestBody": _json_body("Etcd"),
        "responses": {
            "200": _success("Etcd"),
            "default": _response("An error.", "EtcdError"),
        },
    }


def _etcd_health() -> Json:
    operation = _operation(
        operation_id="etcdHealth",
        summary="Check whether this node is ready for requests, in etcd's format",
        response=_success("Etcd"),
        parameters=("serializable", "exclude"),
    )
    operation["responses"]["503"] = _response("The node is not ready.", "Etcd")
    return operation


def _probe(path: str) -> Json:
    results = _raw("The result of the checks.", "text/plain")
    operation = _operation(
        operation_id=path[1:].replace("/", "_"),
        summary=f"Check this node as etcd's {path} does",
        response=results,
        parameters=("verbose", "exclude"),
    )
    operation["responses"]["503"] = results
    if path == "/readyz":
        operation["summary"] = "Check whether this node is ready for requests"
        for status, schema in ("200", "Ready"), ("503", "Error"):
            own = _response("JSON, unless there is a parameter.", schema)
            own["content"] |= results["content"]
            operation["responses"][status] = own
        operation["responses"]["503"]["headers"] = _RETRY_AFTER
    return operation


def _listing() -> Json:
    operation = _operation(
        operation_id="listKeys",
        summary="List keys in byte order",
        response={**_success("Page"), "headers": _FALLBACK},
        errors=(410, 503),
        parameters=(
            "prefix",
            "after_key",
            "at",
            "at_cluster",
            "limit",
            "partial",
            "level",
            "freshness",
        ),
    )
    # Unlike a watch, a listing has no ``first`` index at which it could continue.
    operation["responses"]["410"] = _response(_ERRORS["410"][0], "Error")
    return operation


_PATHS: Json = {
    "/key": {
        "get": _listing(),
        "post": _operation(
            operation_id="setKeys",
            summary="Set several keys atomically",
            response=_success("Written"),
            errors=_WRITE_ERRORS,
            parameters=("ttl", "token", "forward", "redirect", "since"),
            body=_json_body("Pairs"),
        ),
        "delete": _operation(
            operation_id="deletePrefix",
            summary="Delete all keys with a prefix, atomically",
            response=_success("DeletedKeys"),
            errors=_WRITE_ERRORS,
            parameters=("deleted_prefix", "token", "forward", "redirect", "since"),
        ),
    },
    "/key/{key}": {
        "parameters": [ref("key", "parameters")],
        "get": _operation(
            operation_id="getKey",
            summary="Read the value of a key",
            response={
                "description": "The value as JSON, or as plain text with ``raw``.",
                "headers": _ETAG | _TTL_LEFT | _FALLBACK,
                "content": {
                    "application/json": {"schema": ref("Value")},
                    "text/plain": {"schema": _STRING},
                },
            },
            errors=(404, 412, 503),
            parameters=("raw", "level", "freshness", "if_match", "if_none_match"),
            not_modified={**_NOT_MODIFIED, "headers": _ETAG | _FALLBACK},
        ),
        "put": _operation(
            operation_id="setKey",
            summary="Set a key to the raw request body",
            response=_success("Written", _ETAG),
            errors=(412, *_WRITE_ERRORS),
            parameters=(
                "ttl",
                "keep_ttl",
                "token",
                "if_match",
                "if_none_match",
                "forward",
                "redirect",
                "since",
                "ephemeral",
            ),
            body=_raw("Any UTF-8 text; Content-Type is ignored.", "text/plain"),
        ),
        "patch": _operation(
            operation_id="expireKey",
            summary="Change the TTL of a key, but not its value or index",
            response=_success("Written"),
            errors=(404, 412, *_WRITE_ERRORS),
            parameters=(
                "new_ttl",
                "token",
                "if_match",
                "if_none_match",
                "forward",
                "redirect",
                "since",
                "ephemeral",
            ),
        ),
        "delete": _operation(
            operation_id="deleteKey",
            summary="Remove a key",
            response=_success("Deleted"),
            errors=(412, *_WRITE_ERRORS),
            parameters=(
                "token",
                "if_match",
                "if_none_match",
                "forward",
                "redirect",
                "since",
            ),
        ),
    },
    "/txn": {
        "post": _operation(
            operation_id="transact",
            summary="Run one of two lists of operations, depending on conditions",
            response=_success("Ran"),
            errors=_WRITE_ERRORS,
            parameters=("token", "forward", "redirect", "since", "ephemeral"),
            body=_json_body("Transaction"),
        ),
    },
    "/call/{method}": {
        "parameters": [ref("method", "parameters")],
        "post": _operation(
            operation_id="call",
            summary="Run a command of the replicated class",
            response=_success("Result", {"Hraftd-Index": {"schema": _STRING}}),
            errors=(404, 409, 413, 415, 422, 503, 504),
            parameters=("token", "age", "class", "forward", "since"),
            body=_json_body("Arguments", required=False),
        ),
    },
    "/query/{method}": {
        "parameters": [ref("method", "parameters")],
        "post": _operation(
            operation_id="query",
            summary="Run a query of the replicated class",
            response=_success("Result"),
            errors=(404, 413, 415, 422, 503),
            parameters=("class", "query_level"),
            body=_json_body("Arguments", required=False),
        ),
    },
    "/watch": {
        "get": _operation(
            operation_id="watch",
            summary="Stream key changes as events",
            response={
                "headers": {
                    "Hraftd-Cluster": {"schema": _STRING},
                    "Hraftd-Heartbeat": {"schema": _STRING},
                },
                **_raw(
                    "Server-sent events: ``set``, ``delete`` and ``expire``, with "
                    "JSON data. The response ends only with the connection, or "
                    "after the ``compacted`` event.",
                    "text/event-stream",
                ),
            },
            errors=(410, 503),
            parameters=("prefix", "after", "last_event_id", "cluster", "heartbeat"),
        ),
    },
    "/status": {
        "get": _operation(
            operation_id="status",
            summary="Get the status of this node and its cluster",
            response=_success("Status"),
            parameters=("recovered",),
        ),
    },
    "/nodes": {
        "get": _operation(
            operation_id="nodes",
            summary="List the cluster members known to this node",
            response=_success("Nodes"),
        ),
    },
    "/nodes/{id}": {
        "parameters": [ref("id", "parameters")],
        "delete": _operation(
            operation_id="removeNode",
            summary="Remove a member",
            response=_success("Changed"),
            errors=(404, 409, *_LEADER_ERRORS),
            parameters=("forward", "redirect", "force"),
        ),
    },
    "/join": {
        "post": _operation(
            operation_id="join",
            summary="Add a member, or change its address or voting status",
            response=_success("Changed"),
            errors=(409, *_BODY_ERRORS),
            parameters=("forward", "redirect", "applicant"),
            body=_json_body("Join"),
        ),
    },
    "/leader": {
        "get": _operation(
            operation_id="leader",
            summary="Get the leader known to this node",
            response=_success("Led"),
            errors=(503,),
        ),
        "post": _operation(
            operation_id="transferLeadership",
            summary="Transfer leadership to another member",
            response=_success("Led"),
            errors=(404, 409, *_BODY_ERRORS),
            parameters=("forward", "redirect"),
            body=_json_body("Successor", required=False),
        ),
    },
    "/history": {
        "get": _operation(
            operation_id="history",
            summary="List the lasting changes of a key, a prefix or both",
            response=_success("History", _FALLBACK),
            errors=(503,),
            parameters=(
                "one_key",
                "prefix",
                "after",
                "changed_since",
                "level",
                "freshness",
            ),
        ),
        "delete": _operation(
            operation_id="eraseHistory",
            summary="Erase the earlier values of a key, a prefix or both",
            response=_success("Written"),
            errors=_LEADER_ERRORS,
            parameters=("one_key", "prefix", "forward", "redirect"),
        ),
    },
    "/export": {
        "get": _operation(
            operation_id="export",
            summary="List the permanent values under a kept prefix at an index",
            response=_success("Export", _FALLBACK),
            errors=(410, 503),
            parameters=("kept_prefix", "values_at", "after_key", "level", "freshness"),
        ),
    },
    "/undo": {
        "get": _operation(
            operation_id="planUndo",
            summary="Get the transaction that reverts a write",
            response=_success("Undo", _FALLBACK),
            errors=(412, 503),
            parameters=("write", "level", "freshness"),
        ),
    },
    "/kept-prefixes": {
        "get": _operation(
            operation_id="keptPrefixes",
            summary="List the prefixes whose history is kept",
            response=_success("KeptPrefixes", _FALLBACK),
            errors=(503,),
            parameters=("level", "freshness"),
        ),
        "put": _operation(
            operation_id="keepHistory",
            summary="Keep the history of a prefix from now on",
            response=_success("Written"),
            errors=_LEADER_ERRORS,
            parameters=("kept_prefix", "forward", "redirect"),
        ),
        "delete": _operation(
            operation_id="dropHistory",
            summary="Stop keeping the history of a prefix, and discard it",
            response=_success("Written"),
            errors=_LEADER_ERRORS,
            parameters=("kept_prefix", "forward", "redirect"),
        ),
    },
    "/snapshot": {
        "post": _operation(
            operation_id="takeSnapshot",
            summary="Take a snapshot on this node and compact its log",
            response=_success("Snapshot"),
            errors=(413, 415, 503),
            body=_json_body("Nothing", required=False),
        ),
    },
    "/users": {
        "get": _operation(
            operation_id="getUsers",
            summary="Read the users and roles of a secure cluster",
            response={**_success("Users"), "headers": _FALLBACK},
            errors=(404, 503),
            parameters=("level", "freshness"),
        ),
        "put": _operation(
            operation_id="replaceUsers",
            summary="Replace the users and roles of a secure cluster",
            response=_success("UsersReplaced"),
            errors=(404, 412, *_BODY_ERRORS),
            parameters=("forward",),
            body=_json_body("UsersChange"),
        ),
    },
    "/backup": {
        "get": _operation(
            operation_id="backup",
            summary="Download a consistent copy of the cluster's data",
            response=_raw(
                "A backup that can be sent to ``POST /restore``.",
                "application/octet-stream",
            )
            | {"headers": _FALLBACK},
            errors=(503,),
            parameters=("level", "freshness"),
        ),
    },
    "/restore": {
        "post": _operation(
            operation_id="restore",
            summary="Replace all of the cluster's data with a backup",
            response=_success("Restored"),
            errors=(409, *_BODY_ERRORS),
            parameters=(
                "bump_index",
                "allow_other_cluster",
                "resume_ttls",
                "forward",
                "redirect",
            ),
            body={"required": True, **_raw("A backup.", "application/octet-stream")},
        ),
    },
    "/healthz": {
        "get": _operation(
            operation_id="healthz",
            summary="Check whether the process is healthy or needs a restart",
            response=_success("Alive"),
            errors=(503,),
        ),
    },
    **{path: {"get": _probe(path)} for path in PROBE_PATHS},
    "/metrics": {
        "get": _operation(
            operation_id="metrics",
            summary="Metrics for Prometheus",
            response=_raw(
                "The metrics, in the format selected by the Accept header.",
                "text/plain",
                "application/openmetrics-text",
            ),
        ),
    },
    "/openapi.json": {
        "get": _operation(
            operation_id="openapi",
            summary="This document",
            response=_success("Description"),
        ),
    },
    "/": {
        "get": _operation(
            operation_id="page",
            summary="Get the cluster status page",
            response=_raw("The page.", "text/html"),
            errors=(404,),
            not_modified=_NOT_MODIFIED,
        ),
    },
    "/events": {
        "get": _operation(
            operation_id="events",
            summary="Stream cluster events to the status page",
            response=_raw(
                "Server-sent events with JSON data: first past events, then each "
                "change as it happens, and the state once a second.",
                "text/event-stream",
            ),
            errors=(503,),
        ),
    },
    "/page/{file}": {
        "parameters": [ref("file", "parameters")],
        "get": _operation(
            operation_id="pageFile",
            summary="Get a static file used by the status page",
            response=_raw("The file.", "text/css", "text/javascript", "image/svg+xml"),
            errors=(404,),
            not_modified=_NOT_MODIFIED,
        ),
    },
    "/version": {
        "get": _operation(
            operation_id="etcdVersion",
            summary="Get the supported etcd API version",
            response=_success("Etcd"),
        ),
    },
    "/health": {"get": _etcd_health()},
    **{f"/v3/{name}": {"post": _etcd_operation(name)} for name in _ETCD_PATHS},
}

DESCRIPTION: Json = {
    "openapi": "3.1.0",
    "info": {
        "title": "hraftd",
        "version": "1",
        "description": (
            "A replicated key-value store. Every response is JSON unless stated "
            "otherwise, and every error includes a message and a code. HEAD is "
            "supported wherever GET is. Unknown parameters are refused."
        ),
        "license": {"name": "MIT", "identifier": "MIT"},
    },
    "servers": [{"url": "/"}],
    # Only secure clusters need a user, and not for everything.
    "security": [{}, {"user": []}, {"password": []}],
    "paths": _PATHS,
    "components": {
        "schemas": SCHEMAS,
        "responses": {
            code: _response(*error, _ERROR_HEADERS.get(code))
            for code, error in _ERRORS.items()
        },
        "parameters": _PARAMETERS,
        "securitySchemes": {
            "user": {"type": "http", "scheme": "basic"},
            "password": {"type": "http", "scheme": "bearer"},
        },
    },
}


@cache
def description_as_json() -> bytes:
    """Return the document as ``GET /openapi.json`` serves it."""
    return json.dumps(DESCRIPTION, ensure_ascii=False).encode("utf-8") + b"\n"
