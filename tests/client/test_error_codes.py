"""A node's error codes reach the exceptions that programs catch."""

from io import BytesIO
from typing import TYPE_CHECKING

import pytest

from hraftd.client.blocking import Client
from hraftd.client.errors import (
    Compacted,
    HraftdError,
    PreconditionFailed,
    Refused,
)
from tests.client.served import ServedNode
from tests.tools.processes import DEADLINE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


@pytest.fixture
def client() -> Iterator[Client]:
    node = ServedNode()
    try:
        with Client(node.address, timeout=DEADLINE) as client:
            yield client
    finally:
        node.end()


def watch_from_the_future(client: Client) -> None:
    with client.watch(after=1000) as watch:
        next(watch)


@pytest.mark.parametrize(
    ("call", "kind", "code"),
    [
        (
            lambda c: c.set("a", "1", if_index=1),
            PreconditionFailed,
            "precondition_failed",
        ),
        # A key may have 1024 bytes, and a value 1 MiB.
        (lambda c: c.set("a" * 2000, "1"), Refused, "invalid_request"),
        (lambda c: c.set("a", "1" * (1 << 20) + "1"), Refused, "too_large"),
        (lambda c: c.remove("nobody"), Refused, "member_not_found"),
        (lambda c: c.remove("node0"), Refused, "membership_conflict"),
        (watch_from_the_future, Compacted, "unknown_index"),
    ],
)
def test_exception_has_the_code_of_the_response(
    client: Client, call: Callable[[Client], object], kind: type[HraftdError], code: str
) -> None:
    with pytest.raises(kind) as raised:
        call(client)
    assert raised.value.code == code


def test_watch_that_ends_with_a_compacted_event_has_its_code(client: Client) -> None:
    pieces: list[bytes] = []
    client.backup(pieces.append)
    with client.watch() as watch:
        client.restore(BytesIO(b"".join(pieces)).read)
        with pytest.raises(Compacted) as raised:
            next(watch)
    assert raised.value.code == "compacted"


def test_refused_restore_has_its_code(client: Client) -> None:
    with pytest.raises(Refused) as raised:
        client.restore(BytesIO(b"this is not a backup\n" * 10).read)
    assert raised.value.code == "invalid_request"
