"""A backup holds the object, but not the calls that have led to it."""

import json
from dataclasses import dataclass, field
from urllib.request import Request, urlopen

import pytest

from hraftd.replicated import command, query
from tests.replicated.members import members, post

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
