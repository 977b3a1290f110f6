"""The weight of each kind of command."""

from random import Random

import pytest
from msgspec import msgpack

from hraftd.node.kv.codec import encode_command, weight_of
from hraftd.node.kv.codec.weights import share_of_batch
from hraftd.node.kv.commands import (
    Batch,
    BatchedWrite,
    Delete,
    Idempotent,
    RenewLeases,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.conditions import Exists
from hraftd.node.kv.etcd.batches import EtcdBatch
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.requests import Operation, Put, Txn


def pairs(count, value):
    return tuple((f"key{number}", value) for number in range(count))


def puts(count, value):
    return [Put(key.encode(), value.encode()) for key, _ in pairs(count, value)]


def txn(count, value, branch="failure"):
    operations = [Operation(request_put=put) for put in puts(count, value)]
    return EtcdCommand(txn=Txn(**{branch: operations}))


#: Each returns a command with a number of parts, given that number and a value.
COMMANDS = {
    "set": lambda *size: Set(pairs(*size)),
    "set with a TTL": lambda *size: Timestamped(1, Set(pairs(*size), 1000)),
    "idempotent set": lambda *size: Idempotent("once", Set(pairs(*size))),
    "batch": lambda *size: Batch(
        tuple(BatchedWrite(Set((pair,))) for pair in pairs(*size)), 1
    ),
    "operations": lambda *size: Transaction(
        (), tuple(Set((pair,)) for pair in pairs(*size))
    ),
    "conditions": lambda *size: Transaction(
        tuple(Exists(key) for key, _ in pairs(*size)), (Delete("a"),)
    ),
    "renewals": lambda count, _: Timestamped(1, RenewLeases((1,) * count)),
    "etcd transaction": lambda *size: Timestamped(1, txn(*size)),
    "etcd success": lambda *size: Timestamped(1, txn(*size, "success")),
    "shared puts": lambda *size: Timestamped(
        1, EtcdBatch(tuple(EtcdCommand(put=put) for put in puts(*size)), 1)
    ),
    "shared transactions": lambda count, value: Timestamped(
        1, EtcdBatch((txn(2, value),) * count, 1)
    ),
}


@pytest.mark.parametrize("kind", COMMANDS)
def test_weight_follows_the_parts_and_not_the_values(kind):
    def weight(count, value="v"):
        return weight_of(encode_command(COMMANDS[kind](count, value)))

    assert weight(1) == weight(1, "v" * 100_000) == 1
    assert 9 * weight(320) <= weight(3200) <= 3200


def test_each_of_a_few_shared_puts_counts():
    assert weight_of(encode_command(COMMANDS["shared puts"](3, ""))) == 3


def test_malformed_batch_without_writes_still_counts():
    batch = COMMANDS["shared puts"](3, "")
    writes, none = msgpack.encode(batch.command.commands), msgpack.encode([])
    assert weight_of(encode_command(batch).replace(writes, none)) == 1


def test_shares_of_writes_add_up_to_their_batch_and_their_keys():
    batch, keys = (COMMANDS[kind](320, "") for kind in ("batch", "set"))
    weight = sum(weight_of(encode_command(it)) - 1 for it in (batch, keys))
    assert 320 * share_of_batch(1) == weight


@pytest.mark.parametrize("kind", COMMANDS)
def test_damaged_command_has_a_weight_within_its_length(kind):
    rng, command = Random(kind), encode_command(COMMANDS[kind](20, "value"))
    for _ in range(100):
        damaged = bytearray(command[: rng.randint(1, 2 * len(command))])
        damaged[rng.randrange(min(len(damaged), 30))] = rng.randrange(256)
        assert 1 <= weight_of(bytes(damaged)) <= len(damaged)
