"""Connections persist and close as RFC 9112 says in sections 9.3 and 9.6."""

from random import Random

import pytest

from hraftd.node.web.connections.teardown import LINGER
from tests.web.raw_clients import LARGE, RawClient, Served

pytestmark = [
    pytest.mark.parametrize("fast_path", [True, False]),
    pytest.mark.parametrize("tls", [False, True]),
]


def generate(rng: Random, key: str) -> tuple[bytes, int, bool]:
    """Return a request, its status, and whether it must be the connection's last."""
    options = rng.sample(["keep-alive", "closed", "te"], rng.randrange(3))
    if has_close := rng.random() < 0.3:
        options.append(rng.choice(["close", "Close", "CLOSE"]))
    rng.shuffle(options)
    separator = rng.choice([",", ", ", " ,\t", "\r\nconnection: "])
    headers = f"Connection: {separator.join(options)}\r\n" if options else ""
    version = rng.choice(["1.1"] * 6 + ["1.0"])
    line, rest, status = rng.choice(
        [
            ("GET /key/large", "\r\n", 200),
            ("GET /key/large?level=linearizable", "\r\n", 200),
            ("GET /key/missing", "\r\n", 404),
            (f"PUT /key/{key}", "Content-Length: 1\r\n\r\nv", 200),
            (f"PUT /key/{key}", "Content-Length: 1\r\n\r\nv", 200),
            ("PUT /key/huge", "Content-Length: 99999999\r\n\r\n" + "v" * 99_999, 413),
            ("GET /key/small", "no colon\r\n\r\n", 400),
        ]
    )
    text = f"{line} HTTP/{version}\r\nHost: x\r\n{headers}{rest}"
    return text.encode(), status, has_close or version == "1.0" or status in (400, 413)


@pytest.mark.medium
def test_client_gets_every_response_up_to_the_last(fast_path: bool, tls: bool) -> None:
    served = Served(fast_path=fast_path, tls=tls)
    for seed in range(15):
        rng, client = Random(seed), RawClient(served)
        requests = [generate(rng, f"{seed}-{number}") for number in range(4)]
        ends = [number for number, (*_, is_last) in enumerate(requests) if is_last]
        answered = requests[: ends[0] + 1] if ends else requests
        client.send(b"".join(text for text, *_ in requests))
        for _ in range(60):
            client.send(b"stray" if ends and not client.has_ended else b"")
            served.network.settle(0.025)
            client.read()
        assert not client.is_reset, seed
        assert client.has_ended == bool(ends), seed
        assert [
            (head.status_code, (b"connection", b"close") in list(head.headers))
            for head, _ in client.responses()
        ] == [(status, is_last) for _, status, is_last in answered], seed
        for number in range(len(answered), len(requests)):
            assert served.node.store.get(f"{seed}-{number}") is None, seed


def test_half_close_does_not_truncate_a_response(fast_path: bool, tls: bool) -> None:
    served = Served(fast_path=fast_path, tls=tls)
    client = RawClient(served)
    client.send(b"GET /key/large?raw HTTP/1.0\r\nHost: x\r\n\r\n")
    served.network.settle(0.025)
    client.socket.finish()
    for _ in range(30):
        served.network.settle(0.025)
        client.read()
    assert [body for _, body in client.responses()] == [LARGE.encode()]
    assert not served.site.channels


def test_lingering_ends_although_input_continues(fast_path: bool, tls: bool) -> None:
    served = Served(fast_path=fast_path, tls=tls)
    client = RawClient(served)
    client.send(b"GET /key/small HTTP/1.0\r\nHost: x\r\n\r\n")
    for second in range(round(LINGER) + 3):
        assert not client.is_reset or second > LINGER - 1
        client.send(b"stray")
        served.network.settle(1)
    assert not served.site.channels
