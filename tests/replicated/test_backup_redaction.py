"""A backup holds the object, but not the calls that have led to it."""

import json
from dataclasses import dataclass, field
from urllib.request import Request, urlopen

import pytest
from attrs import evolve
from twisted.internet.defer import Deferred

from hraftd.common.steps import run_to_completion
from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.replicated import command, query
from hraftd.replicated.journal.remote_calls import RESULT, tag_of
from tests.replicated.members import members, post
from tests.replicated.virtual import VirtualMembers

__all__ = ["members"]


@dataclass
class Vault:
    secrets: list[str] = field(default_factory=list)

    @command
    def put(self, secret: str) -> None:
        self.secrets.append(secret)

    @command
    def take(self) -> str:
        return self.secrets.pop()

    @query
    def count(self) -> int:
        return len(self.secrets)


def call_remotely(cluster, key, method, *arguments):
    service, outcomes = cluster.services["a"], []
    invocation = service.replica.application.encode_call(method, arguments, {})
    service.call(invocation, lambda *it: outcomes.append(it), tag=tag_of(key, b""))
    cluster.until(lambda: outcomes)


def prepared_journal(cluster):
    service = cluster.services["a"]
    preparing = Deferred.fromCoroutine(service.prepare_backup())
    cluster.until(lambda: preparing.called)
    return service.replica.journal


@pytest.mark.parametrize("chunk_bytes", [20, 10_000])
def test_redacted_checkpoint_has_the_object_and_the_keys_of_calls_but_no_result(
    chunk_bytes,
):
    tuning = evolve(DEFAULT_TUNING, checkpoint_chunk_bytes=chunk_bytes)
    cluster = VirtualMembers(Vault, "a", tuning=tuning)
    service = cluster.services["a"]
    cluster.call("a", "put", "still here")
    call_remotely(cluster, "put", Vault.put, "gone" * 10)
    call_remotely(cluster, "take", Vault.take)
    journal = prepared_journal(cluster)
    chunks = [*map(service.checkpoint_redaction(), journal.checkpoint)]
    assert b"gone" not in b"".join([*chunks, *journal.entries])

    contents = run_to_completion(service.replica.checkpointer.load(chunks))
    assert contents.state.secrets == ["still here"]
    outcomes = [contents.remote_calls.find(tag_of(it, b"")) for it in ("put", "take")]
    assert outcomes == [(RESULT + b"null", None), (b"", None)]


def test_backup_keeps_the_calls_that_may_be_needed_to_rebuild_the_object():
    cluster = VirtualMembers(Vault, "a")
    cluster.services["a"].replica.checkpointer.error = "a value has the wrong type"
    cluster.call("a", "put", "needed")
    assert b"needed" in b"".join(prepared_journal(cluster).entries)


@pytest.mark.slow
@pytest.mark.parametrize("copies", [1, 100_000])
def test_backup_has_no_arguments_or_results_of_calls(members, copies):
    member = members.start(Vault, "a")
    member._service._is_checkpoint_due = lambda: False
    member.call(Vault.put, "still here")
    put = "/call/put", json.dumps({"secret": "gone" * copies}), "first"
    assert post(member, *put) == (200, {"result": None})
    taken = post(member, "/call/take", "{}", key="once")
    assert taken == (200, {"result": "gone" * copies})

    with urlopen(f"http://{member.address}/backup") as response:
        backup = response.read()
    assert b"gone" not in backup
    assert post(member, "/call/take", "{}", key="once") == taken
    member.call(Vault.put, "undone")
    urlopen(Request(f"http://{member.address}/restore", backup)).close()
    assert member.read(lambda vault: [*vault.secrets]) == ["still here"]
    assert post(member, *put) == (200, {"result": None})
    assert post(member, "/call/take", "{}", key="once")[1]["code"] == "outcome_unknown"
    assert member.read(lambda vault: [*vault.secrets]) == ["still here"]
