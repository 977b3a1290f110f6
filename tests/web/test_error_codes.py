"""
Which request gets which error code, on the fast path and through twisted.web.

:mod:`tests.web.test_refusals` covers the errors of a server and of its leader.
"""

import json

import pytest
from jsonschema import Draft202012Validator
from twisted.internet.task import Clock

from hraftd.node.web.openapi.document import DESCRIPTION
from hraftd.node.web.openapi.schemas import SCHEMAS
from hraftd.node.web.site import HttpSite
from hraftd.server.requests.error_codes import ErrorCode
from tests.tools.grpc_codes import Code
from tests.web import Answer, OneNode, received
from tests.web.secure import Connection, SecureNodes

TOO_LONG = "Content-Length: 99999999"

#: The code, and the request: its first line, user, body and headers.
ERRORS = [
    ("invalid_request", ("PUT /key/a?ttl=soon", "admin")),
    ("invalid_request", ("POST /key", "admin", "{")),
    ("invalid_request", ("POST /restore", "admin", "not a backup, but some text")),
    ("invalid_request", ("this is not HTTP",)),
    ("invalid_request", ("PUT /key/a?x", "admin", "1", "Expect: 100-continue")),
    ("not_authenticated", ("GET /key/a",)),
    ("not_authenticated", ("PUT /key/a", None, "", TOO_LONG)),
    ("not_allowed", ("GET /key/a", "app")),
    ("origin_not_allowed", ("PUT /key/a", "admin", "1", "Origin: http://other")),
    ("key_not_found", ("GET /key/a", "admin")),
    ("key_not_found", ("PATCH /key/a?ttl=5", "admin")),
    ("member_not_found", ("DELETE /nodes/nobody", "admin")),
    ("path_not_found", ("GET /nothing", "admin")),
    ("path_not_found", ("GET /prefix/key/a", "admin")),
    ("method_not_allowed", ("PUT /status", "admin")),
    ("membership_conflict", ("DELETE /nodes/node0", "admin")),
    ("unknown_index", ("GET /watch?after=1000", "admin")),
    ("unknown_index", ("GET /watch", "admin", "", "Hraftd-Cluster: another")),
    ("precondition_failed", ("PUT /key/a", "admin", "1", 'If-Match: "1"')),
    ("too_large", ("PUT /key/a", "admin", "", TOO_LONG)),
    ("unsupported_media_type", ("PUT /key/a", "admin", "1", "Content-Encoding: gzip")),
]


def check(answer: Answer, code: str) -> None:
    """Check a response's code, and that its body is as the OpenAPI document says."""
    assert answer.json["code"] == code
    assert answer.code in ErrorCode(code).statuses
    # The document has no response for 405, which no operation can get.
    responses = DESCRIPTION["components"]["responses"]
    response = responses.get(str(answer.code), responses["400"])
    schema = response["content"]["application/json"]["schema"]
    Draft202012Validator({**DESCRIPTION, **schema}).validate(answer.json)


@pytest.mark.medium
@pytest.mark.parametrize(("code", "sent"), ERRORS)
def test_error_has_its_code(code: str, sent: tuple[str, ...]) -> None:
    check(SecureNodes(app="write:app/").ask(*sent), code)


def test_response_to_a_client_without_tls_has_its_code() -> None:
    [answer] = received(HttpSite.answer_to_plain)
    check(answer, "tls_required")


@pytest.mark.parametrize(
    ("header", "status", "grpc"),
    [
        (TOO_LONG, 413, Code.RESOURCE_EXHAUSTED),
        ("Expect: 100-continue\r\nContent-Encoding: gzip", 415, Code.UNKNOWN),
    ],
)
def test_early_error_of_the_etcd_api_has_a_grpc_code(
    header: str, status: int, grpc: int
) -> None:
    """These errors are sent before the request reaches a route."""
    sent = f"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\n{header}\r\n\r\n"
    [answer] = received(Connection(OneNode(Clock())).send(sent.encode()))
    assert (answer.code, answer.json["code"]) == (status, grpc)


def test_openapi_document_lists_every_code_once() -> None:
    codes = [code.value for code in ErrorCode]
    assert SCHEMAS["ErrorCode"]["anyOf"][0] == {"enum": codes}
    assert json.dumps(DESCRIPTION).count('"key_not_found"') == 1


def test_openapi_document_requires_a_code_in_every_error() -> None:
    for response in DESCRIPTION["components"]["responses"].values():
        reference = response["content"]["application/json"]["schema"]["$ref"]
        assert "code" in SCHEMAS[reference.rpartition("/")[2]]["required"]
