"""What wrk sends, and how its responses are counted."""

import json
import re
import shutil
import socket
import ssl
import threading
from base64 import b64decode
from contextlib import closing, suppress
from typing import TYPE_CHECKING

import pytest

from benchmarks.asking import TlsPort
from benchmarks.requests import (
    KEY,
    PREFIX,
    SINCE,
    TOKEN,
    Keys,
    Kind,
    Request,
    Workload,
    key_name,
    value_of,
)
from benchmarks.systems import SYSTEMS
from benchmarks.wrk import INSTALL, read_output, run_wrk
from hraftd.security import contexts
from hraftd.security.certificates import new_authority, new_certificate

if TYPE_CHECKING:
    from collections.abc import Iterator

WELL = """\
Running 1s test @ http://127.0.0.1:21211/
  1 threads and 32 connections
  Thread Stats   Avg      Stdev     Max   +/- Stdev
    Latency    17.30ms    7.02ms  64.53ms   78.11%
    Req/Sec     1.62k   211.30     1.89k    70.00%
  1614 requests in 1.01s, 1.02MB read
Requests/sec:   1598.05
Transfer/sec:      1.01MB
figures {"requests": 1614, "seconds": 1.009978, "p50_us": 17302, "p99_us": 45898, \
"bad": 0, "socket_errors": 0, "timeouts": 0}
"""

BADLY = """\
Running 8s test @ http://127.0.0.1:30303/
  1 threads and 512 connections
  Thread Stats   Avg      Stdev     Max   +/- Stdev
    Latency     1.93s   311.00ms   4.98s    91.70%
    Req/Sec   211.00     52.10   380.00     66.67%
  1000 requests in 8.00s, 0.30MB read
  Socket errors: connect 1, read 2, write 0, timeout 40
  Non-2xx or 3xx responses: 200
Requests/sec:    125.00
Transfer/sec:     38.40KB
figures {"requests": 1000, "seconds": 8.000000, "p50_us": 1930000, "p99_us": 4900000, \
"bad": 200, "socket_errors": 3, "timeouts": 40}
"""


def test_output_of_an_error_free_run_is_parsed() -> None:
    result = read_output(WELL)
    assert (result.requests, result.good, result.bad) == (1614, 1614, 0)
    assert (result.p50_us, result.p99_us) == (17302, 45898)
    assert result.rate == pytest.approx(1598.05, rel=1e-4)


def test_failed_requests_are_counted_but_excluded_from_the_rate() -> None:
    result = read_output(BADLY)
    assert (result.bad, result.socket_errors, result.timeouts) == (200, 3, 40)
    assert (result.rate, result.errors) == (100, 243)


def test_unparsable_wrk_output_is_quoted_in_the_error() -> None:
    with pytest.raises(ValueError, match="unable to connect"):
        read_output("unable to connect to 127.0.0.1:9 Connection refused\n")


def split(data: bytes) -> tuple[list[str], bytes]:
    head, _, body = data.partition(b"\r\n\r\n")
    return head.decode().split("\r\n"), body


@pytest.mark.parametrize("count", [1, 100])
@pytest.mark.parametrize("name", ["hraftd", "etcd", "pysyncobj"])
def test_write_request_has_the_expected_content_length_keys_and_values(
    name: str, count: int
) -> None:
    """The body is JSON, in the form that each system expects."""
    request = SYSTEMS[name].body_of_many(value_of(100))
    lines, body = split(request.pattern(count).with_keys(range(count)))
    assert f"Content-Length: {len(body)}" in lines
    content = json.loads(body)
    if name == "etcd":
        puts = [each["request_put"] for each in content["success"]]
        content = {
            b64decode(put["key"]).decode(): b64decode(put["value"]).decode()
            for put in puts
        }
    assert content == {key_name(number): value_of(100) for number in range(count)}


@pytest.mark.parametrize(
    ("kind", "words"),
    [
        (Kind.LOCAL_READ, "?level=local"),
        (Kind.LINEARIZABLE_READ, "?level=linearizable"),
    ],
)
def test_read_request_has_its_key_and_consistency_level_in_the_url(
    kind: Kind, words: str
) -> None:
    """It has no body."""
    request = SYSTEMS["hraftd"].request(kind, "")
    lines, body = split(request.pattern().with_keys([42]))
    assert lines[0] == f"GET /key/key000000042{words} HTTP/1.1"
    assert body == b""
    assert not any(line.startswith("Content-Length") for line in lines)


RESPONSES = [
    (b"200 OK", b'item item {"index": 42}'),
    (b"200 OK", b"item"),
    (b"503 Service Unavailable", b""),
]

needs_wrk = pytest.mark.skipif(shutil.which("wrk") is None, reason=INSTALL)


def one_client(keys: Keys) -> Workload:
    return Workload(Kind.WRITE, clients=1, seconds=1, keys=keys, value="")


class Recorder:
    """A server that records requests; of every three responses, only one is good."""

    def __init__(self, context: ssl.SSLContext | None = None) -> None:
        self._context = context
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self.listener.getsockname()[1]
        self.requests: list[bytes] = []
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                connection, _ = self.listener.accept()
                thread = threading.Thread(target=self._serve, args=(connection,))
                self._threads.append(thread)
                thread.start()

    def _serve(self, connection: socket.socket) -> None:
        if self._context is not None:
            try:
                connection = self._context.wrap_socket(connection, server_side=True)
            except OSError:
                # wrk first probes whether the port is open.
                return
        with closing(connection), suppress(OSError):
            while data := connection.recv(65536):
                self.requests.append(data)
                status, body = RESPONSES[len(self.requests) % 3]
                head = b"HTTP/1.1 %b\r\nContent-Length: %d\r\n\r\n"
                connection.send(head % (status, len(body)) + body)

    def close(self) -> None:
        """Stop, and wait for all threads."""
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        for thread in self._threads:
            thread.join(10)


@pytest.fixture
def recorder() -> Iterator[Recorder]:
    recorder = Recorder()
    yield recorder
    recorder.close()


@pytest.mark.medium
@needs_wrk
def test_wrk_requests_every_key_and_counts_error_responses(recorder: Recorder) -> None:
    request = Request("POST", "/txn", item=f'["{KEY}", "{KEY}"]')
    result = run_wrk(recorder.port, request, one_client(Keys(10)))
    sent = recorder.requests
    assert set(sent) == {
        request.template().replace(KEY, key_name(number)).encode()
        for number in range(10)
    }
    lines, body = split(sent[0])
    assert f"Content-Length: {len(body)}" in lines
    assert abs(result.bad - len(sent) // 3) <= 1


@pytest.mark.medium
@needs_wrk
def test_response_without_the_expected_content_counts_as_failed(
    recorder: Recorder,
) -> None:
    request = Request("GET", f"/?prefix={PREFIX}", expected="item", expected_count=2)
    result = run_wrk(recorder.port, request, one_client(Keys(10, first=120)))
    assert result.good > 0
    assert abs(result.good - len(recorder.requests) // 3) <= 1
    assert recorder.requests[0].startswith(b"GET /?prefix=key00000012 HTTP/1.1")


@pytest.mark.release
@needs_wrk
def test_since_is_the_index_of_the_latest_response(recorder: Recorder) -> None:
    request = Request("DELETE", f"/{KEY}", headers=(f"Hraftd-Since: {SINCE}",))
    run_wrk(recorder.port, request, one_client(Keys(1)), since=7)
    sent = re.findall(rb"Hraftd-Since: (.*)\r\n", b"".join(recorder.requests))
    # Every third response has an index.
    assert sent[:7] == [b"7"] * 3 + [b"42"] * 4


@pytest.mark.release
@needs_wrk
def test_idempotency_keys_are_unique_across_runs(recorder: Recorder) -> None:
    request = Request("DELETE", f"/{KEY}", headers=(f"Idempotency-Key: {TOKEN}",))
    for _ in range(2):
        run_wrk(recorder.port, request, one_client(Keys(1)))
    sent = b"".join(recorder.requests)
    tokens = set(re.findall(rb"Idempotency-Key: (\w{32})\r\n", sent))
    assert len(tokens) == len(recorder.requests) > 2


@pytest.mark.release
@needs_wrk
def test_tls_warm_up_requests_are_excluded_from_the_measurement() -> None:
    """With TLS, the requests of an extra first second are counted separately."""
    authority, key = new_authority()
    pem = new_certificate(authority, key, ["localhost"]).pem
    recorder = Recorder(contexts.for_http(pem))
    try:
        port = TlsPort(recorder.port, ssl.create_default_context())
        result = run_wrk(port, Request("GET", f"/key/{KEY}"), one_client(Keys(10)))
    finally:
        recorder.close()
    assert 0 < result.requests < len(recorder.requests)
    assert abs(result.warm_up_requests + result.requests - len(recorder.requests)) <= 1
