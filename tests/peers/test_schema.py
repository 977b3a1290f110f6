"""The fast AMP encoder and decoder give the same results as Twisted's."""

import sys
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.protocols import amp

from hraftd.interfaces import ClientRequest
from hraftd.peers import client_commands
from hraftd.peers.arguments import Count, Name
from hraftd.peers.schema import PeerCommand
from tests.peers import request_box

QUESTION = client_commands.ClientRequest.question


class Greeting(PeerCommand):
    """A Command with an optional argument."""

    arguments = [(b"times", Count()), (b"name", Name(optional=True))]


def by_twisted(**arguments: object) -> bytes:
    box = Greeting.makeArguments(arguments, None)
    return amp.AmpBox({amp.ASK: b"1a", amp.COMMAND: b"Greeting", **box}).serialize()


@pytest.mark.medium
@settings(deadline=None)
@given(
    st.lists(
        st.fixed_dictionaries(
            {"times": st.integers(0, 2), "name": st.sampled_from([None, "n1", "n2"])}
        ),
        max_size=6,
    )
)
def test_amp_boxes_are_encoded_exactly_as_twisted_encodes_them(
    said: list[dict[str, object]],
) -> None:
    """They also round-trip, whatever values are cached from earlier boxes."""
    for arguments in said:
        written = Greeting.question.write(b"1a", SimpleNamespace(**arguments))
        assert written == by_twisted(**arguments)
        [box] = amp.parseString(written)
        assert vars(Greeting.question.read(box)) == arguments
        for wrong in ({b"times": b"01"}, {b"name": b"n\n"}):
            with pytest.raises(ValueError, match=r"leading zero|printable"):
                Greeting.question.read(box | wrong)


@pytest.mark.parametrize("size", [0, 1, 65_535, 65_536, 12 * 65_535, 12 * 65_535 + 1])
def test_long_values_are_split_across_amp_keys_in_the_same_order_as_in_twisted(
    size: int,
) -> None:
    written = QUESTION.write(b"1", ClientRequest(bytes(size)))
    [box] = amp.parseString(written)
    assert len(box) == 2 + max(1, -(-size // 65_535))
    assert written == box.serialize()


def test_long_values_are_not_cached() -> None:
    """A long value is one that exceeds AMP's limit and has to be split."""
    long = bytes(65_536)
    held = sys.getrefcount(long)
    box = request_box(ClientRequest(long))
    assert sys.getrefcount(long) == held
    read = QUESTION.read(box).command
    assert read == long
    assert sys.getrefcount(read) == held


def test_missing_required_value_raises_key_error() -> None:
    with pytest.raises(KeyError):
        Greeting.question.read({b"name": b"n1"})
