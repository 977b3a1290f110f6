"""
A program that runs single members of generated classes, with any version of hraftd.

Its arguments are a directory, a seed for the values, and a seed for each class. It
prints JSON: its version of hraftd, and each object before and after its calls.
"""

import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from random import Random

import hraftd
from hraftd.replicated import Member
from tests.replicated.generated import Version, flatten, random_type
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE


def describe(state):
    return ascii(flatten(state))


def change(directory, value_seed, class_seed):
    """Leave a checkpoint with later calls; describe the object before and after."""
    version = Version(random_type(Random(class_seed)))
    random = Random(f"{class_seed} {value_seed}")
    data = Path(directory, class_seed)

    def new_member():
        # Ports are chosen at the last moment, before another process can take them.
        addresses = {name: f"localhost:{free_port()}" for name in ("haddr", "raddr")}
        return Member(version.cls, id="a", data=data, timeout=DEADLINE, **addresses)

    with new_member() as member:
        before = member.read(describe)
        member.call(version.cls.plant, random.getrandbits(32), 0.0)
    # This member never stops, because that would replace its calls with a checkpoint.
    member = new_member().__enter__()
    for _ in range(3):
        member.call(version.cls.put, version.value(version.item, random), 1)
    return before, member.read(describe)


def main(directory, value_seed, *class_seeds):
    if value_seed == "new":
        # As if another member still ran the previous release, which allows a rollback.
        from hraftd.node.gateway.writes.version_upgrade import VersionUpgrade

        VersionUpgrade.poll = lambda _: None
    with ThreadPoolExecutor(3) as pool:
        objects = pool.map(partial(change, directory, value_seed), class_seeds)
        before, after = zip(*objects, strict=True)
    result = {"version": hraftd.__version__, "before": before, "after": after}
    print(json.dumps(result), flush=True)
    os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
