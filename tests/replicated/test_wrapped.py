"""Containers behind any annotation are stored in steps."""

import os
import pickle
import subprocess
import sys

import pytest

from hraftd.common.steps import run_to_completion
from hraftd.common.tuning import Tuning
from hraftd.node.kv.store import KeyValueStore
from hraftd.replicated.checkpoints.codec import CheckpointCodec
from hraftd.replicated.classes import Application
from hraftd.replicated.journal.checkpointing import Checkpointer, Contents
from hraftd.replicated.journal.versions import Versions
from tests.integration.releases import released  # noqa: F401
from tests.replicated import wrapped
from tests.tools.seeds import SEED

PART_ITEMS = 3

#: A part ends with the item that fills it, and that item may be a record with two
#: containers of its own. Each number takes up three bytes, and has a key or a field.
MAX_PART_BYTES = 400


def checkpointer_for(cls):
    application = Application(cls)
    alone = Versions(application, "a", list)
    return Checkpointer(
        application, KeyValueStore(Tuning(part_items=PART_ITEMS)), alone, float
    )


def encoded(state):
    checkpointer = checkpointer_for(type(state))
    empty = checkpointer.empty()
    contents = Contents(state, empty.ledger, empty.remote_calls, empty.source)
    checkpoint = run_to_completion(checkpointer.encode(contents, 1))
    assert checkpointer.error is None
    return checkpoint.chunks


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(SEED, SEED + 25))
def test_object_is_restored_from_the_small_parts_that_it_was_split_into(
    seed, monkeypatch
):
    state, merge, merged = wrapped.random_object(seed), CheckpointCodec.merge, []

    def record(codec, state, part):
        merged.append(part)
        return merge(codec, state, part)

    monkeypatch.setattr(CheckpointCodec, "merge", record)
    loaded = run_to_completion(checkpointer_for(type(state)).load(encoded(state)))
    assert repr(loaded.state) == repr(state)
    assert sorted(merged) == sorted(
        Application(type(state)).checkpoints.split(state, PART_ITEMS)
    )
    assert max(len(data) for _, data in merged) <= MAX_PART_BYTES


@pytest.mark.slow
def test_previous_release_loads_the_whole_object(released, tmp_path):  # noqa: F811
    seeds = range(SEED, SEED + 60)
    for seed in seeds:
        chunks = encoded(wrapped.random_object(seed))
        (tmp_path / str(seed)).write_bytes(pickle.dumps(chunks))
    done = subprocess.run(
        [sys.executable, wrapped.__file__, tmp_path],
        env={**os.environ, "PYTHONPATH": str(released.parent)},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines() == ["same"] * len(seeds)
