"""The response parser: against ``http.client``, on bad input, and under fuzzing."""

import gzip
import http.client
from io import BytesIO
from itertools import pairwise
from random import Random
from types import SimpleNamespace
from weakref import ref

import pytest

from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.responses import InvalidResponse
from hraftd.client.transport.http1 import (
    MAX_HEAD_BYTES,
    Response,
    ResponseParser,
    encode_request,
)
from hraftd.client.transport.transport_errors import (
    NoResponse,
    NotHttp,
    TruncatedResponse,
)
from tests.client import chunk
from tests.tools.seeds import SEED

LIMIT = 1000
ERRORS = (NoResponse, NotHttp, InvalidResponse, TruncatedResponse)

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"
HELLO = b"Content-Length: 5\r\n\r\nhello"


def compressed(body: bytes) -> bytes:
    return OK + b"Content-Encoding: gzip\r\nContent-Length: %d\r\n\r\n%b" % (
        len(body),
        body,
    )


GZIP = gzip.compress(b"hello", mtime=0)

#: Responses whose end can be detected without the connection closing.
DELIMITED = {
    "plain": OK + b'ETag: "7"\r\n' + HELLO,
    "empty body": OK + b"Content-Length: 0\r\n\r\n",
    "no reason": b"HTTP/1.1 200\r\n" + HELLO,
    "error": b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\n" + HELLO,
    "no content": b"HTTP/1.1 204 No Content\r\n\r\n",
    "not modified": b"HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n",
    "chunked": CHUNKED + chunk(b"he") + chunk(b"l\r\n" * 9) + chunk(b""),
    "chunk extension": CHUNKED + b"00A ;a=b\r\n0123456789\r\n0;c\r\n\r\n",
    "trailers": CHUNKED + chunk(b"hello") + b"0\r\nA: b\r\nC: d\r\n\r\n",
    "odd case": OK + b"TRANSFER-encoding:Chunked\r\n\r\n" + chunk(b"a") + chunk(b""),
    "continue": b"HTTP/1.1 100 Continue\r\n\r\n" * 2 + OK + HELLO,
    "close": OK + b"Connection: Close\r\n" + HELLO,
    "close in a list": OK + b"Connection: upgrade, close\r\n" + HELLO,
    "HTTP/1.0": b"HTTP/1.0 200 OK\r\n" + HELLO,
    "gzip": compressed(GZIP),
    "gzip without a body": compressed(b""),
    "bare line feeds": b"HTTP/1.1 200 OK\nContent-Length: 5\n\nhello",
    "mixed line ends": OK + b"Content-Length: 5\n\r\nhello",
    "cookies": OK + b"Set-Cookie: a=1; path=/\r\nSet-Cookie: b=\xe9\r\n" + HELLO,
    "largest body": OK + b"Content-Length: 1000\r\n\r\n" + b"x" * LIMIT,
}
VALID = {**DELIMITED, "until close": OK + b"\r\nhello"}


def parse(*pieces: bytes) -> Response:
    """Feed the chunks, and then EOF, until the parser returns a response."""
    parser = ResponseParser(LIMIT)
    for piece in (*filter(None, pieces), b""):
        if (response := parser.feed(piece)) is not None:
            return response
    raise AssertionError("the parser still waits after the end of the connection")


def bytewise(data: bytes) -> list[bytes]:
    return [bytes([byte]) for byte in data]


def parse_with_stdlib(data: bytes) -> Response:
    sock = SimpleNamespace(makefile=lambda _: BytesIO(data))
    theirs = http.client.HTTPResponse(sock)
    theirs.begin()
    headers = {
        name.lower(): " ".join(theirs.getheader(name).split())
        for name in theirs.headers
    }
    body = theirs.read()
    if headers.get("content-encoding") == "gzip":
        body = gzip.decompress(body)
    return Response(theirs.status, headers, body, keep_alive=not theirs.will_close)


@pytest.mark.medium
@pytest.mark.parametrize("data", VALID.values(), ids=VALID)
def test_parser_agrees_with_the_standard_library(data: bytes) -> None:
    expected = parse_with_stdlib(data)
    assert parse(data) == expected
    assert parse(*bytewise(data)) == expected


def test_parser_skips_103_early_hints_responses() -> None:
    """``http.client`` cannot be the reference here: it skips only status 100."""
    hints = b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n"
    parser = ResponseParser(LIMIT)
    assert parser.feed(hints) is None
    assert not parser.has_head
    assert parser.feed(OK + HELLO) == parse(OK + HELLO)


@pytest.mark.medium
@pytest.mark.parametrize("data", DELIMITED.values(), ids=DELIMITED)
def test_a_truncated_response_is_never_accepted(data: bytes) -> None:
    for size in range(1, len(data)):
        with pytest.raises(TruncatedResponse):
            parse(data[:size])


@pytest.mark.parametrize("surplus", [b"x", b"H", OK + b"Content-Length: 1\r\n\r\nx"])
def test_surplus_bytes_prevent_connection_reuse(surplus: bytes) -> None:
    response = parse(OK + HELLO + surplus)
    assert response.body == b"hello"
    assert not response.keep_alive


@pytest.mark.parametrize("surplus", [b"", b"x"])
def test_surplus_is_noticed_where_the_parser_divides_its_input(surplus: bytes) -> None:
    head = OK + b"Content-Length: %d\r\n\r\n"
    size = MAX_HEAD_BYTES - len(head % MAX_HEAD_BYTES)
    response = ResponseParser(size).feed(head % size + b"x" * size + surplus)
    assert response is not None
    assert response.keep_alive == (not surplus)


@pytest.mark.parametrize("size", [0, 5])
def test_announced_size_may_have_thousands_of_leading_zeros(size: int) -> None:
    parser = ResponseParser(LIMIT)
    parser.feed(OK + b"Content-Length: %05000d\r\n\r\n" % size)
    assert parser.progress == (0, size)


@pytest.mark.parametrize(
    ("data", "error", "text"),
    [
        (b"", NoResponse, None),
        (b"SSH-2.0-OpenSSH\r\n", NotHttp, None),
        (b"\x15", NotHttp, None),
        (b"HTTP/1.1 OK\r\n\r\n", InvalidResponse, "malformed"),
        (b"HTTP/1.1 2000 OK\r\n\r\n", InvalidResponse, "malformed"),
        (b"HTTP/1.1 100 Continue\r\n\r\nSSH\r\n\r\n", InvalidResponse, "malformed"),
        (OK + b"no colon\r\n" + HELLO, InvalidResponse, "malformed"),
        (
            OK + b"Content-Length: 4\r\n" + HELLO,
            InvalidResponse,
            "Content-Length",
        ),
        (OK + b"Content-Length: -1\r\n\r\n", InvalidResponse, "Content-Length"),
        (
            OK + b"Content-Length: 1_0\r\n\r\n",
            InvalidResponse,
            "Content-Length",
        ),
        (
            OK + b"Content-Length: \xb2\r\n\r\n",
            InvalidResponse,
            "Content-Length",
        ),
        (OK + b"Transfer-Encoding: br\r\n\r\nhello", TruncatedResponse, None),
        (CHUNKED[:-2] + HELLO, InvalidResponse, "Content-Length"),
        (CHUNKED + b"-1\r\n", InvalidResponse, "chunk size"),
        (CHUNKED + b"0x1\r\n", InvalidResponse, "chunk size"),
        (CHUNKED + b"1\r\nab\r\n", InvalidResponse, "malformed"),
        (compressed(b"hello"), InvalidResponse, "not valid gzip"),
        (compressed(GZIP[:-1]), TruncatedResponse, None),
    ],
)
def test_a_malformed_response_is_refused(
    data: bytes, error: type[Exception], text: str | None
) -> None:
    for pieces in ([data], bytewise(data)):
        with pytest.raises(error, match=text):
            parse(*pieces)


OVERSIZED = {
    "status line": b"HTTP/1.1 200 " + b"x" * MAX_HEAD_BYTES,
    "one header": (OK + b"A: ").ljust(MAX_HEAD_BYTES, b"x"),
    "headers": OK + b"A: b\r\n" * MAX_HEAD_BYTES,
    "complete head": OK + b"A: b\r\n" * MAX_HEAD_BYTES + HELLO,
    "announced body": OK + b"Content-Length: 1001\r\n\r\n",
    "body until close": OK + b"\r\n" + b"x" * (LIMIT + 1),
    "one chunk": CHUNKED + b"fffffffffff\r\n" + b"x" * (LIMIT + 1),
    "chunks together": CHUNKED + chunk(b"x" * 600) * 2,
    "chunk extension": CHUNKED + b"1;" + b"x" * MAX_HEAD_BYTES,
    "trailer": CHUNKED + b"0\r\n" + b"x" * MAX_HEAD_BYTES,
    "decompressed body": compressed(gzip.compress(b"x" * (LIMIT + 1))),
}


@pytest.mark.parametrize("data", OVERSIZED.values(), ids=OVERSIZED)
def test_an_oversized_response_is_refused_before_it_ends(data: bytes) -> None:
    with pytest.raises(InvalidResponse, match="too long"):
        ResponseParser(LIMIT).feed(data)


def test_parser_leaves_no_reference_cycle() -> None:
    parser = ResponseParser(LIMIT)
    parser.feed(OK + HELLO[:-1])
    abandoned = ref(parser)
    del parser
    assert abandoned() is None


def mutate(data: bytes, random: Random) -> bytes:
    """Replace a few short ranges with bytes that mean something to the parser."""
    for _ in range(random.randint(1, 3)):
        other = random.choice(list(VALID.values()))
        start = random.randrange(len(other))
        replacement = random.choice(
            [
                bytes([random.choice(b"\r\n\0\t :;,-019af\x85\xff")]),
                other[start : start + random.randrange(30)],
                random.randbytes(2),
                b"",
            ]
        )
        at = random.randint(0, len(data))
        data = data[:at] + replacement + data[at + random.randrange(3) :]
    return data


def outcome(*pieces: bytes) -> object:
    try:
        response = parse(*pieces)
    except ERRORS as error:
        return type(error)
    assert len(response.body) <= LIMIT
    # Ignore keep_alive: the pool is responsible for surplus bytes in a later chunk.
    return response.status, response.headers, response.body


@pytest.mark.medium
def test_fuzzed_response_parses_the_same_regardless_of_chunking() -> None:
    """Every input gives either a response or a documented error."""
    random = Random(SEED)
    kinds = set()
    for _ in range(5000):
        data = mutate(random.choice(list(VALID.values())), random)
        cuts = sorted(random.randint(0, len(data)) for _ in range(4))
        pieces = [data[start:end] for start, end in pairwise([0, *cuts, len(data)])]
        whole = outcome(data)
        assert outcome(*pieces) == whole, pieces
        kinds.add(whole if isinstance(whole, type) else Response)
    assert kinds >= {Response, NotHttp, InvalidResponse, TruncatedResponse}


def test_requests_are_encoded_with_the_required_headers() -> None:
    read = Request(RequestKind.READ, "GET", "/key/k", {"level": "weak"})
    assert encode_request(read, "a:1", None) == (
        b"GET /key/k?level=weak HTTP/1.1\r\nHost: a:1\r\n\r\n"
    )
    # Some proxies refuse a POST without a length.
    change = Request(RequestKind.CHANGE, "POST", "/leader", headers={"A": "b"})
    assert encode_request(change, "a:1", b"Basic eA==") == (
        b"POST /leader HTTP/1.1\r\nHost: a:1\r\nA: b\r\nContent-Length: 0\r\n"
        b"Authorization: Basic eA==\r\n\r\n"
    )


@pytest.mark.parametrize(
    ("path", "value"), [("/a b", ""), ("/a\r\nB: c", ""), ("/a", "b\nC: d")]
)
def test_request_encoder_rejects_characters_that_allow_injection(
    path: str, value: str
) -> None:
    ask = Request(RequestKind.READ, "GET", path, headers={"A": value})
    with pytest.raises(ValueError, match="not allowed in HTTP"):
        encode_request(ask, "a:1", None)
