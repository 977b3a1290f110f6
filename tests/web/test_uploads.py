"""Uploads as curl sends them: after ``Expect``, as a range, or inside a form."""

import pytest
from twisted.internet.task import Clock

from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.kv.store import KeyValueStore
from hraftd.raft.configuration import Configuration
from tests.tools.sites import build_gateway, build_site
from tests.web import LEADER, ME, OTHER, Answer, OneNode, ScriptedServer, received
from tests.web.exchanges import ask, exchange

CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"

#: What ``curl -F file=@notes.txt`` sends.
FORM = (
    b"--------------------------yUnHHdLOeX\r\n"
    b'Content-Disposition: form-data; name="file"; filename="notes.txt"\r\n'
    b"Content-Type: text/plain\r\n\r\nnotes\r\n"
    b"--------------------------yUnHHdLOeX--\r\n"
)
FORM_TYPE = (
    b"Content-Type: multipart/form-data; boundary=------------------------yUnHHdLOeX"
)


def send(node: OneNode, line: bytes, *headers: bytes, body: bytes = b"") -> Answer:
    length = b"Content-Length: %d" % len(body)
    lines = [line + b" HTTP/1.1", b"Host: x", *headers, length, b"", body]
    return ask(node, b"\r\n".join(lines))


class Follower:
    """A follower that can stand in for :class:`OneNode`."""

    def __init__(self, **options: object) -> None:
        self.clock = Clock()
        self.server = ScriptedServer(leader=LEADER, leads=False)
        gateway = build_gateway(self.server, KeyValueStore(), self.clock, **options)
        self.site = build_site(gateway, self.server, self.clock)


def asking(target: bytes, *headers: bytes) -> bytes:
    """Return the request head that curl sends when it uploads from a pipe."""
    lines = (
        *(target + b" HTTP/1.1", b"Host: x", b"Transfer-Encoding: chunked"),
        *(b"Expect: 100-continue", *headers, b"", b""),
    )
    return b"\r\n".join(lines)


def answered(node: object, data: bytes) -> Answer:
    """Return the final response that was sent instead of ``100 Continue``."""
    [answer] = received(exchange(node, data))
    assert answer.headers["Connection"] == "close"
    return answer


TARGETS = [b"PUT /key/a", b"POST /key", b"POST /txn", b"POST /restore"]


@pytest.mark.parametrize("target", TARGETS)
def test_follower_refuses_an_upload_before_the_body_is_sent(target: bytes) -> None:
    """It responds with 421, or with 307 and the URL to send the body to."""
    answer = answered(Follower(), asking(target))
    assert (answer.code, answer.json["leader"]["id"]) == (421, LEADER.id)
    answer = answered(Follower(), asking(target + b"?redirect"))
    assert answer.code == 307
    path = target.split(b" ")[1].decode()
    assert answer.headers["Location"] == f"http://{LEADER.http}{path}?redirect"
    redirecting = Follower(on_follower=OnFollower.REDIRECT)
    assert answered(redirecting, asking(target)).code == 307


def test_non_member_or_leaderless_node_refuses_an_upload_early() -> None:
    node = Follower()
    node.server.leader = None
    assert answered(node, asking(b"PUT /key/a")).code == 503
    node.server.configuration = Configuration((LEADER, OTHER))
    assert "not a member" in answered(node, asking(b"PUT /key/a")).json["error"]


@pytest.mark.parametrize("target", TARGETS)
def test_100_continue_is_sent_by_a_node_that_will_handle_or_forward_the_upload(
    target: bytes,
) -> None:
    assert exchange(OneNode(Clock()), asking(target)) == CONTINUE
    assert exchange(Follower(), asking(target + b"?forward")) == CONTINUE
    forwarding = Follower(on_follower=OnFollower.FORWARD)
    assert exchange(forwarding, asking(target)) == CONTINUE
    assert exchange(Follower(), asking(b"POST /snapshot")) == CONTINUE


@pytest.mark.medium
@pytest.mark.parametrize(
    ("target", "header", "code"),
    [
        (b"PUT /key/a?tll=1", b"X: x", 400),
        (b"PUT /key/a?ttl=soon", b"X: x", 400),
        (b"POST /restore?allow_other_cluster=maybe", b"X: x", 400),
        (b"PUT /key/%ff", b"X: x", 400),
        (b"PUT /key/a", b'If-None-Match: "*"', 400),
        (b"PUT /key/a", b"Idempotency-Key: a b", 400),
        (b"PUT /key/a", b"Content-Range: bytes 6-10/11", 400),
        (b"PUT /key/a", b"Host: again", 400),
        (b"PUT /key/a", b"Content-Encoding: gzip", 415),
        (b"PUT /key/a", b"Origin: http://evil.example", 403),
        (b"POST /key", b"If-Match: *", 400),
        (b"POST /key?x=y", b"X: x", 400),
        (b"POST /txn?ttl=1", b"X: x", 400),
        (b"POST /restore?x=y", b"X: x", 400),
        (b"POST /restore", b"Content-Range: bytes 6-10/11", 400),
    ],
)
def test_invalid_headers_are_refused_before_the_body_is_sent(
    target: bytes, header: bytes, code: int
) -> None:
    """Nobody should have to upload a gigabyte to find a mistyped parameter."""
    assert answered(OneNode(Clock()), asking(target, header)).code == code


def test_partial_upload_with_content_range_is_refused() -> None:
    """``curl -C 6 -T notes.txt`` would replace the value with its own tail."""
    node = OneNode(Clock())
    assert send(node, b"PUT /key/notes", body=b"hello world").code == 200
    answer = send(
        node, b"PUT /key/notes", b"Content-Range: bytes 6-10/11", body=b"world"
    )
    assert answer.code == 400
    assert "omit -C" in answer.json["error"]
    assert send(node, b"GET /key/notes").json == {"notes": "hello world"}


@pytest.mark.parametrize("line", [b"PUT /key/notes", b"POST /key", b"POST /restore"])
def test_multipart_form_upload_is_refused_with_415(line: bytes) -> None:
    """``curl -F file=@notes.txt`` sends a form; the error says what to use instead."""
    node = OneNode(Clock())
    answer = send(node, line, FORM_TYPE, body=FORM)
    assert answer.code == 415
    assert "instead of -F" in answer.json["error"]
    assert send(node, b"GET /key/notes").code == 404


def test_body_that_only_resembles_a_form_is_accepted() -> None:
    """A value may look like a form, and JSON may be declared as one."""
    node = OneNode(Clock())
    assert send(node, b"PUT /key/mail", b"Content-Type: a/b", body=FORM).code == 200
    assert send(node, b"GET /key/mail").json == {"mail": FORM.decode()}
    assert send(node, b"POST /key", FORM_TYPE, body=b'{"a": "b"}').code == 200


@pytest.mark.parametrize("coding", [b"gzip", b"GZIP", b"utf-8, br", b"zstd"])
def test_compressed_body_is_refused_with_415(coding: bytes) -> None:
    """``Content-Encoding: utf-8``, which some programs send, is ignored."""
    node = OneNode(Clock())
    answer = send(node, b"PUT /key/a", b"Content-Encoding: " + coding, body=b"x")
    assert answer.code == 415
    assert "compressed" in answer.json["error"]
    assert send(node, b"PUT /key/a", b"Content-Encoding: utf-8", body=b"x").code == 200


def test_restore_error_suggests_data_binary_if_curl_stripped_the_newlines() -> None:
    """``curl -d @FILE`` strips them, so the error suggests ``--data-binary``."""
    node = OneNode(Clock())
    backup = exchange(node, b"GET /backup HTTP/1.0\r\n\r\n").partition(b"\r\n\r\n")[2]
    assert backup.startswith(b"hraftd backup 1\n")
    stripped = backup.translate(None, b"\r\n\0")
    answer = send(node, b"POST /restore", body=stripped)
    assert answer.code == 400
    assert "--data-binary" in answer.json["error"]
    assert send(node, b"POST /restore", body=backup).code == 200
    assert "--data" not in send(node, b"POST /restore", body=b"x" * 99).json["error"]


def test_exactly_one_valid_host_header_is_required() -> None:
    """HTTP/1.0 requests may omit it (RFC 9112, 3.2)."""
    node = OneNode(Clock())
    for path in (b"/key/a", b"/status"):
        for headers, code in (
            (b"", 400),
            (b"Host: x\r\nHost: x\r\n", 400),
            (b"Host: x y\r\n", 400),
            (b"Host: http://x\r\n", 400),
            (b"Host: x:port\r\n", 400),
            (b"Host: " + ME.http.encode() + b"\r\n", 200),
            (b"Host:\r\n", 200),
        ):
            data = b"GET %b HTTP/1.1\r\n%b\r\n" % (path, headers)
            answer = ask(node, data)
            assert (answer.code == 400) == (code == 400), (path, headers)
            assert code != 400 or "Host" in answer.json["error"]
    assert ask(node, b"GET /status HTTP/1.0\r\n\r\n").code == 200
    twice = b"GET /status HTTP/1.0\r\nHost: x\r\nHost: x\r\n\r\n"
    assert ask(node, twice).code == 400


def test_non_ascii_target_works_with_or_without_percent_encoding() -> None:
    node = OneNode(Clock())
    assert send(node, "PUT /key/öl".encode(), body=b"x").code == 200
    for prefix in ("ö", "%C3%B6"):
        answer = send(node, f"GET /key?prefix={prefix}".encode())
        assert [item["key"] for item in answer.json["keys"]] == ["öl"]
    assert send(node, b"GET /key?prefix=\xf6").code == 400
    location = answered(Follower(), asking("PUT /key/ö?redirect".encode())).headers
    assert location["Location"] == f"http://{LEADER.http}/key/%C3%B6?redirect"
