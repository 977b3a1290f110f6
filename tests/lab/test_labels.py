"""The labels of log entries on the stage."""

import pytest

from hraftd.lab.node.labels import entry_label
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Delete, Set, Timestamped
from hraftd.raft.messages import Entry


@pytest.mark.parametrize(
    ("command", "label"),
    [
        (Timestamped(5), "clock"),
        (Timestamped(5, Set((("x", "1"),), ttl=9)), "x=1"),
        (Set((("other", "2"), ("x", "1"))), "x=1"),
        (Delete("x"), "write"),
    ],
)
def test_every_log_entry_type_has_a_label(command, label):
    assert entry_label(Entry(1, 1, encode_command(command))) == label
