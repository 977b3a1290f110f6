"""
The OpenAPI 3.1 document of the whole HTTP API.

It is written by hand, as it promises less than the code does: only what clients may
rely on. One test compares its paths with the routes in :mod:`hraftd.web.routes`.
Another sends the requests that it describes to a running node, and checks the
responses.

``docs/http-api.rst`` is the reference for people, and says more.
"""

from __future__ import annotations

import json
from functools import cache

from hraftd.common.parsing import READ_LEVELS
from hraftd.web.openapi.schemas import SCHEMAS, TTL_PATTERN, Json, ref
from hraftd.web.parsing.target import MAX_PAGE_KEYS

_STRING: Json = {"type": "string"}


# Responses.

_WAIT: Json = {"Retry-After": {"required": True, "schema": {"type": "integer"}}}
_ETAG: Json = {
    "ETag": {
        "description": "The version of the key, in quotes.",
        "schema": {"type": "string", "pattern": '^"[0-9]+"$'},
    }
}
_TTL_LEFT: Json = {
    "Hraftd-TTL": {
        "description": "Seconds until the key expires; absent if it has no TTL.",
        "schema": {"type": "number"},
    }
}

#: What each error means, and the schema of its body, by the status.
_ERRORS = {
    "307": ("With ``redirect``: the address of the leader.", "NotLeader"),
    "400": ("The request is invalid.", "Error"),
    "401": ("On a secure cluster: there is no such user and password.", "Error"),
    "403": ("This user, or the page that has sent it, may not do that.", "Error"),
    "404": ("There is no such key or member.", "Error"),
    "409": ("The request contradicts the current state.", "Error"),
    "410": ("The index is too old here, or of another cluster.", "Compacted"),
    "412": ("A precondition does not hold; what the key holds.", "PreconditionFailed"),
    "413": ("The body, or something in it, is too large.", "Error"),
    "415": ("The body is compressed, or a form with a file.", "Error"),
    "421": ("This node does not lead; nothing was done.", "NotLeader"),
    "422": ("The idempotency key belongs to another request.", "Error"),
    "429": ("Too many wrong passwords have come from this address.", "Error"),
    "500": ("An error in hraftd; the log of the node says more.", "Error"),
    "503": ("Try again later; nothing was done.", "Error"),
    "504": ("The outcome is unknown: it may have been done, or not.", "Doubtful"),
}

_ERROR_HEADERS: Json = {
    "307": {"Location": {"required": True, "schema": _STRING}},
    "401": {"WWW-Authenticate": {"required": True, "schema": _STRING}},
    "412": _ETAG,
    "429": _WAIT,
    "503": _WAIT,
}

#: The errors of a request that only the leader can serve.
_CHANGE = "307 421 503 504"
#: The same for one with a body.
_POST = f"413 415 {_CHANGE}"
#: The errors of a write of keys, which may also have an idempotency key.
_WRITE = f"422 {_POST}"


def _in_json(schema: str) -> Json:
    return {"content": {"application/json": {"schema": ref(schema)}}}


def _response(description: str, schema: str, headers: Json | None = None) -> Json:
    described = {"description": description, **_in_json(schema)}
    return {**described, "headers": headers} if headers else described


def _raw(description: str, *kinds: str) -> Json:
    """Describe a response or a body that is not JSON, by its Content-Types."""
    content = {kind: {"schema": _STRING} for kind in kinds}
    return {"description": description, "content": content}


#: Of a request that may name the version which the client has.
_SAME: Json = {"description": "The client has this version already."}


# Parameters.


def _parameter(entry: str) -> Json:
    place, name, description, schema = _PARAMETERS[entry]
    required = {"required": True} if place == "path" or entry in _REQUIRED else {}
    described = {"name": name, "in": place, "description": description}
    return {**described, **required, "schema": schema}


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
_TOKEN = _text("^[!-~]{1,128}$")

#: Where each parameter is, its name there, what it says, and its schema.
_PARAMETERS = {
    "key": ("path", "key", "Percent-encoded; slashes may stay.", ref("Key")),
    "id": ("path", "id", "The id of a member.", ref("NodeId")),
    "file": ("path", "file", "Its name.", _FILE),
    "forward": ("query", "forward", "A follower asks the leader to do it.", _FLAG),
    "redirect": ("query", "redirect", "A follower answers with a 307.", _FLAG),
    "level": ("query", "level", "How fresh the answer has to be.", _LEVEL),
    "freshness": (
        *("query", "freshness"),
        "With the level local: refuse if this node's data may be older than this.",
        _DURATION,
    ),
    "ttl": (
        *("query", "ttl"),
        "Seconds, or a time such as 30m, after which the keys expire.",
        _TTL,
    ),
    "new_ttl": (
        *("query", "ttl"),
        "Seconds, or a time such as 30m, from now on; none removes the TTL.",
        {"anyOf": [_TTL, {"const": "none"}]},
    ),
    "keep_ttl": ("query", "keep_ttl", "Leave the TTL of the key as it is.", _FLAG),
    "raw": ("query", "raw", "Send the bare value as text/plain.", _FLAG),
    "deleted_prefix": (
        "query",
        "prefix",
        "Delete keys that begin with this.",
        ref("Key"),
    ),
    "prefix": ("query", "prefix", "Only keys that begin with this.", _STRING),
    "after_key": ("query", "after", "Only keys that follow this one.", _STRING),
    "limit": ("query", "limit", "The most keys; 100 by default.", _LIMIT),
    "after": ("query", "after", "Only changes after this index.", _INDEX),
    "last_event_id": ("header", "Last-Event-ID", "The same, and stronger.", _INDEX),
    "cluster": ("header", "Hraftd-Cluster", "That of the index.", _STRING),
    "force": ("query", "force", "Also if the cluster stops without its vote.", _FLAG),
    "if_match": ("header", "If-Match", "Only if the key has such a version.", _TAGS),
    "if_none_match": ("header", "If-None-Match", "Only if it has no such one.", _TAGS),
    "token": (
        *("header", "Idempotency-Key"),
        "A retry with the same key gets the first answer, and has no effect.",
        _TOKEN,
    ),
}
_REQUIRED = ("new_ttl", "deleted_prefix")


# Routes.


def _does(
    method: str,
    does: str,
    done: str | Json,
    errors: str = "",
    takes: str = "",
    body: str | Json = "",
    unchanged: Json | None = None,
) -> Json:
    """
    Describe one method of a path.

    :param does: the name of the operation, and what it does.
    :param done: the response with status 200, or the schema of its JSON.
    :param errors: their status codes, without those that any route has.
    :param takes: the parameters, by their names in :data:`_PARAMETERS`.
    :param body: a body, or the schema of one in JSON that is required.
    :param unchanged: the response with status 304.
    """
    responses = {"200": _response("Done.", done) if isinstance(done, str) else done}
    if unchanged is not None:
        responses["304"] = unchanged
    for code in sorted({*errors.split(), "400", "401", "403", "429", "500"}):
        responses[code] = ref(code, "responses")
    name, _, summary = does.partition(": ")
    described: Json = {"operationId": name, "summary": summary, "responses": responses}
    if takes:
        described["parameters"] = [ref(one, "parameters") for one in takes.split()]
    if isinstance(body, str) and body:
        body = {"required": True, **_in_json(body)}
    if body:
        described["requestBody"] = body
    return {method: described}


#: The paths of etcd's JSON API, which :mod:`hraftd.web.etcd.api` answers. Only etcd
#: says what their objects may hold.
_OF_ETCD = (
    *("kv/range", "kv/put", "kv/deleterange", "kv/txn", "watch"),
    *("lease/grant", "lease/keepalive", "lease/revoke", "lease/timetolive"),
    *("lease/leases", "kv/lease/grant", "kv/lease/keepalive", "kv/lease/revoke"),
    *("kv/lease/timetolive", "kv/lease/leases", "cluster/member/list"),
    *("maintenance/status", "auth/authenticate"),
)


def _of_etcd(name: str) -> Json:
    return {
        "operationId": f"etcd_{name.replace('/', '_')}",
        "summary": f"What etcd does at {name}",
        "requestBody": {"required": True, **_in_json("Etcd")},
        "responses": {
            "200": _response("Done.", "Etcd"),
            "default": _response("An error.", "Error"),
        },
    }


_PATHS: Json = {
    "/key": {
        **_does(
            "get",
            "listKeys: List keys in the order of their bytes",
            "Page",
            errors="503",
            takes="prefix after_key limit level freshness",
        ),
        **_does(
            "post",
            "setKeys: Set several keys, all or none",
            "Written",
            errors=_WRITE,
            takes="ttl token forward redirect",
            body="Pairs",
        ),
        **_does(
            "delete",
            "deletePrefix: Delete all keys with a prefix, atomically",
            "DeletedKeys",
            errors=_WRITE,
            takes="deleted_prefix token forward redirect",
        ),
    },
    "/key/{key}": {
        "parameters": [ref("key", "parameters")],
        **_does(
            "get",
            "getKey: Read the value of a key",
            {
                "description": "The value: in JSON, or with ``raw`` as it is.",
                "headers": _ETAG | _TTL_LEFT,
                "content": {
                    "application/json": {"schema": ref("Value")},
                    "text/plain": {"schema": _STRING},
                },
            },
            errors="404 412 503",
            takes="raw level freshness if_match if_none_match",
            unchanged={**_SAME, "headers": _ETAG},
        ),
        **_does(
            "put",
            "setKey: Set one key to the body as it is",
            _response("Done.", "Written", _ETAG),
            errors=f"409 412 {_WRITE}",
            takes="ttl keep_ttl token if_match if_none_match forward redirect",
            body=_raw("Any UTF-8 text; Content-Type is ignored.", "text/plain"),
        ),
        **_does(
            "patch",
            "expireKey: Change the TTL of a key, but not its value or version",
            "Written",
            errors=f"404 412 {_WRITE}",
            takes="new_ttl token if_match if_none_match forward redirect",
        ),
        **_does(
            "delete",
            "deleteKey: Remove a key",
            "Deleted",
            errors=f"412 {_WRITE}",
            takes="token if_match if_none_match forward redirect",
        ),
    },
    "/txn": _does(
        "post",
        "transact: Run operations if conditions hold, and others if not",
        "Ran",
        errors=_WRITE,
        takes="token forward redirect",
        body="Transaction",
    ),
    "/watch": _does(
        "get",
        "watch: Receive changes of keys as events",
        {
            "headers": {"Hraftd-Cluster": {"schema": _STRING}},
            **_raw(
                "Server-sent events: ``set``, ``delete`` and ``expire``, with JSON in "
                "their data. The response ends only with the connection, or after the "
                "event ``compacted``.",
                "text/event-stream",
            ),
        },
        errors="410 503",
        takes="prefix after last_event_id cluster",
    ),
    "/status": _does("get", "status: The state of this node and its cluster", "Status"),
    "/nodes": _does(
        "get", "nodes: The members of the cluster, as this node sees them", "Nodes"
    ),
    "/nodes/{id}": {
        "parameters": [ref("id", "parameters")],
        **_does(
            "delete",
            "removeNode: Remove a member",
            "Changed",
            errors=f"404 409 {_CHANGE}",
            takes="forward redirect force",
        ),
    },
    "/join": _does(
        "post",
        "join: Add a member, or change its address or vote",
        "Changed",
        errors=f"409 {_POST}",
        takes="forward redirect",
        body="Join",
    ),
    "/leader": {
        **_does("get", "leader: The leader that this node knows", "Led", "503"),
        **_does(
            "post",
            "transferLeadership: Transfer leadership to another member",
            "Led",
            errors=f"404 409 {_POST}",
            takes="forward redirect",
            body={"required": False, **_in_json("Successor")},
        ),
    },
    "/snapshot": _does(
        "post",
        "takeSnapshot: Have this node take a snapshot and shorten its log",
        "Snapshot",
        errors="413 415 503",
        body={"required": False, **_in_json("Nothing")},
    ),
    "/backup": _does(
        "get",
        "backup: All data of the cluster at one moment",
        _raw("A backup for ``POST /restore``.", "application/octet-stream"),
        errors="503",
        takes="level freshness",
    ),
    "/restore": _does(
        "post",
        "restore: Replace all data of the cluster by a backup",
        "Restored",
        errors=f"409 {_POST}",
        takes="forward redirect",
        body={"required": True, **_raw("A backup.", "application/octet-stream")},
    ),
    "/healthz": _does(
        "get",
        "healthz: Whether the process works, or should be restarted",
        "Alive",
        errors="503",
    ),
    "/readyz": _does(
        "get", "readyz: Whether this node is ready for requests", "Ready", errors="503"
    ),
    "/metrics": _does(
        "get",
        "metrics: Metrics for Prometheus",
        _raw("As Accept asks.", "text/plain", "application/openmetrics-text"),
    ),
    "/openapi.json": _does("get", "openapi: This document", "Description"),
    "/": _does(
        "get",
        "page: The page that shows the cluster, for browsers",
        _raw("The page.", "text/html"),
        errors="404",
        unchanged=_SAME,
    ),
    "/events": _does(
        "get",
        "events: Receive what happens to the cluster, for the page",
        _raw(
            "Server-sent events with JSON in their data: first what has happened so "
            "far, then each change at once, and the state once a second.",
            "text/event-stream",
        ),
        errors="503",
    ),
    "/page/{file}": {
        "parameters": [ref("file", "parameters")],
        **_does(
            "get",
            "pageFile: A file of the page",
            _raw("The file.", "text/css", "text/javascript", "image/svg+xml"),
            errors="404",
            unchanged=_SAME,
        ),
    },
    "/version": _does("get", "etcdVersion: The version of etcd's API", "Etcd"),
    **{f"/v3/{name}": {"post": _of_etcd(name)} for name in _OF_ETCD},
}

DESCRIPTION: Json = {
    "openapi": "3.1.0",
    "info": {
        "title": "hraftd",
        "version": "1",
        "description": (
            "A replicated key-value store. Every answer is JSON unless the description "
            "says something else, and every error has a sentence. HEAD is answered "
            "wherever GET is. Unknown parameters are refused."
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
        "parameters": {entry: _parameter(entry) for entry in _PARAMETERS},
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
