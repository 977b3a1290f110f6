"""The store applies random commands exactly as the previous release does."""

import subprocess
import sys

import pytest

from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import RequireVersion, Timestamped
from hraftd.node.kv.etcd.batches import EtcdBatch
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.requests import FULL_ETCD_VERSION, Operation, Put, Range, Txn
from tests.integration.releases import PREVIOUS, RELEASED, extract
from tests.kv.commands import Generator
from tests.tools.processes import ROOT

COMMANDS = 3000

#: Prints what replicas must agree on after each command, with the code in its folder.
REPLICA = """
import sys
try:
    from hraftd.node.kv.store import KeyValueStore
except ModuleNotFoundError:
    # 1.4.0 has it here.
    from hraftd.kv.store import KeyValueStore
assert sys.modules["hraftd"].__file__.startswith(sys.argv[1])
store = KeyValueStore()
for index, line in enumerate(sys.stdin, 1):
    result = store.apply(index, bytes.fromhex(line))
    print(ascii(result), sum(store.checksums()), store.data_bytes)
"""


class WideGenerator(Generator):
    """Adds more keys, long values, bulk loads, sorted ranges and batches."""

    def key(self) -> bytes:
        return self.choice([super().key(), b"k%d" % self.randrange(40)])

    def value(self) -> bytes:
        return super().value() * self.rarely(30, 1000, usually=1)

    def command(self):
        if self.random() < 0.7:
            return super().command()
        keys = sorted({self.key() for _ in range(self.randint(1, 6))})
        puts = [Put(key, self.value()) for key in keys]
        page = Range(b"a", b"z", self.randrange(4), sort_order=self.randrange(3))
        load = [Operation(request_put=put) for put in puts]
        return self.choice(
            [
                EtcdCommand.of(Txn([], load)),
                EtcdCommand.of(Txn([], [*load, Operation(request_range=page)])),
                EtcdBatch(tuple(map(EtcdCommand.of, [*puts, self.put()])), 2000),
            ]
        )


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(2))
def test_results_checksums_and_sizes_match_the_previous_release(seed, tmp_path) -> None:
    try:
        extract(RELEASED[PREVIOUS], tmp_path, "hraftd")
    except LookupError as error:
        pytest.skip(str(error))
    rng = WideGenerator(seed)
    log = [encode_command(RequireVersion(FULL_ETCD_VERSION))]
    now = 0
    for rng.index in range(2, COMMANDS + 1):
        now += rng.rarely(900, usually=rng.choice([0, 9]))
        log.append(encode_command(Timestamped(now, rng.command())))
    ours, theirs = (
        subprocess.check_output(
            [sys.executable, "-c", REPLICA, str(folder)],
            input="\n".join(command.hex() for command in log),
            cwd=folder,
            text=True,
        ).splitlines()
        for folder in (ROOT, tmp_path)
    )
    assert len(ours) == COMMANDS
    for index, (one, other) in enumerate(zip(ours, theirs, strict=True), 1):
        assert one == other, index
