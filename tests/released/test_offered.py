"""
The public interface of the previous release still works.

``VERSION/offered.json`` holds what that version offered: names that programs import,
with their arguments, options of each command and of the simulator and the course,
metrics, and the description of its HTTP API.
"""

from __future__ import annotations

import inspect
import json
import re
import sys
from functools import cache
from pathlib import Path
from typing import Any, Protocol

import pytest

from hraftd.node.web.openapi.document import DESCRIPTION
from hraftd.simulator.__main__ import read_options
from tests.released.offered import (
    describe,
    etcd_flags,
    listed_members,
    look_up,
    options,
    promised,
    tool_options,
)
from tests.web.monitoring import served

RELEASED = Path(__file__).parent
DOCS = RELEASED.parents[1] / "docs"
VERSIONS = sorted(file.parent.name for file in RELEASED.glob("*/offered.json"))

#: Keys in an API description whose values are only for human readers.
FOR_PEOPLE = {"description", "summary", "title", "example", "examples", "default"}

#: A backup holds no deleted value, so after a restore, the response to the retry of an
#: earlier write may lack a value that the write has read.
_BODY = "content/application/json/schema"
_RESULT_OF_GET = "properties/results/items/oneOf/2"
WITHHELD = {
    f"//txn/post/responses/200/{_BODY}/{_RESULT_OF_GET}/required: value",
    *(
        f"//key/{{key}}/{method}/responses/412/{_BODY}/required: value"
        for method in ("get", "put", "patch", "delete")
    ),
}

#: Defaults that have changed, each with an upgrade step in the changelog.
FORMER_DEFAULTS = {("", "--read-level"): "local"}

#: Classes that only a client may instantiate, as their docstrings have always said.
MADE_BY_CLIENTS = {
    *("hraftd.client.Lock", "hraftd.client.Election"),
    *("hraftd.client.aio.Lock", "hraftd.client.aio.Election"),
    *("hraftd.client.blocking.Lock", "hraftd.client.blocking.Election"),
    *("hraftd.client.Presence", "hraftd.client.aio.Presence"),
    *("hraftd.client.blocking.Presence", "hraftd.client.blocking.Mirror"),
    *("hraftd.client.aio.Mirror", "hraftd.client.Semaphore"),
    *("hraftd.client.aio.Semaphore", "hraftd.client.blocking.Semaphore"),
    *("hraftd.Semaphore", "hraftd.AsyncSemaphore", "hraftd.TwistedSemaphore"),
}


@cache
def offered(version: str) -> dict[str, Any]:
    return json.loads((RELEASED / version / "offered.json").read_text("utf-8"))


def no_longer_taken(before: list[str], now: list[str]) -> str | None:
    """Return why a call that used to be valid would now fail."""
    by_name = {name_of(each): each for each in now}
    for place, argument in enumerate(before):
        name = name_of(argument)
        if name not in by_name:
            return f"{name} is gone"
        _, may_be_left_out, default = argument.partition("=")
        _, may_be_left_out_now, default_now = by_name[name].partition("=")
        if may_be_left_out and not may_be_left_out_now:
            return f"{name} has to be given"
        if default and default != default_now:
            return f"{name} is {default_now} by default"
        if not argument.startswith("*") and now.index(by_name[name]) != place:
            return f"{name} has another place"
    known = {name_of(argument) for argument in before}
    for name, argument in by_name.items():
        if name not in known and "=" not in argument:
            return f"{name} is new and has to be given"
    return None


def name_of(argument: str) -> str:
    return argument.strip("*").partition("=")[0]


def test_incompatible_signature_changes_are_detected() -> None:
    """The only allowed change is a new argument at the end, with a default."""
    assert no_longer_taken(["a", "b=", "*c="], ["a", "b=", "d=", "*c=", "*e="]) is None
    assert no_longer_taken(["a", "b="], ["a"]) == "b is gone"
    assert no_longer_taken(["a", "b="], ["a", "b"]) == "b has to be given"
    assert no_longer_taken(["a", "b"], ["b", "a"]) == "a has another place"
    assert no_longer_taken(["a"], ["a", "*b"]) == "b is new and has to be given"
    assert no_longer_taken(["a=1"], ["a=2"]) == "a is 2 by default"


@pytest.mark.medium
@pytest.mark.parametrize("version", VERSIONS)
def test_released_names_are_importable_and_accept_the_same_arguments(
    version: str,
) -> None:
    names = offered(version)["names"]
    assert len(names) > 90
    wrong = []
    for name, members in names.items():
        now = describe(look_up(name), members)
        for member, arguments in members.items():
            if member == "()" and name in MADE_BY_CLIENTS:
                continue
            if member not in now:
                wrong.append(f"{name} has no {member}")
            elif member == "except":
                if not set(arguments) <= set(now[member]):
                    wrong.append(f"{name} is no {arguments}")
            elif arguments is not None and now[member] is not None:
                if why := no_longer_taken(arguments, now[member]):
                    wrong.append(f"{name}, {member}: {why}")
            elif arguments != now[member]:
                wrong.append(f"{name}, {member}: is called, or no longer")
    assert wrong == []


def test_release_records_only_the_members_that_the_manual_shows(tmp_path: Path) -> None:
    (tmp_path / "embedding.rst").write_text(
        """
.. autoclass:: hraftd.raft.consensus.ConsensusModule
   :no-members:

   .. rubric:: Time

   .. automethod:: tick
   .. autoattribute:: server_id

.. autoclass:: hraftd.raft.configuration.Configuration
   :members: servers,
      get
.. autoclass:: hraftd.raft.ready.Timing
   :no-members:
.. autoclass:: hraftd.raft.messages.Entry

Create a ``hraftd.node.Node``, and call ``node.startService()``.
""",
        "utf-8",
    )
    recorded = {
        name.rpartition(".")[2]: set(members)
        for name, members in promised(tmp_path).items()
    }
    assert recorded == {
        "ConsensusModule": {"()", "tick", "server_id"},
        "Configuration": {"()", "servers", "get"},
        "Timing": {"()"},
        "Entry": {"()", "index", "term", "payload"},
        "Node": {"()", "startService"},
    }


@pytest.mark.medium
def test_next_release_records_every_listed_member_and_no_wiring() -> None:
    recorded = promised(DOCS)
    for name, members in listed_members(DOCS).items():
        if members is not None:
            assert set(recorded[name]) - {"()"} == set(members), name
    assert "batch_gap" not in recorded["hraftd.server.RaftServer"]
    assert "last_version" not in recorded["hraftd.peers.links.PeerLinks"]
    assert "get" in recorded["hraftd.client.blocking.Client"]


def test_low_level_classes_with_methods_list_their_members() -> None:
    """Our own modules call these classes, so a public method may be mere wiring."""
    for name, members in listed_members(DOCS).items():
        thing = look_up(name)
        is_for_users = name.startswith(("hraftd.client.", "hraftd.replicated."))
        if members is None and not is_for_users and Protocol not in thing.__bases__:
            methods = inspect.getmembers(thing, inspect.isfunction)
            assert [each for each, _ in methods if each[0] != "_"] == [], name


@pytest.mark.slow
@pytest.mark.parametrize("version", VERSIONS)
def test_released_command_line_options_still_exist(version: str) -> None:
    """So do their choices, defaults and environment variables."""
    for command, before in offered(version)["options"].items():
        now = options(command)
        for option, takes in before.items():
            kept = set(takes) - {FORMER_DEFAULTS.get((command, option))}
            assert kept <= set(now[option]), (command, option)


#: Restrictions that 2.0.0 ignored. They are refused now, as the changelog says.
REFUSED_ETCD_FLAGS = {
    *("--auth-token", "--auth-token-ttl", "--enable-grpc-gateway"),
    *("--experimental-max-learners", "--max-concurrent-streams"),
}


@pytest.mark.slow
@pytest.mark.parametrize("version", VERSIONS)
def test_released_etcd_flags_are_still_accepted_and_honoured(version: str) -> None:
    before, now = offered(version)["etcd flags"], etcd_flags()
    assert set(before["honoured"]) <= set(now["honoured"])
    assert set(before["ignored"]) - REFUSED_ETCD_FLAGS <= {
        *now["honoured"],
        *now["ignored"],
    }


@pytest.mark.slow
def test_released_options_of_the_simulator_and_the_course_still_exist() -> None:
    """So do their choices, and a flag still takes no value."""
    today = cache(tool_options)
    for version in VERSIONS:
        assert "--seed" in offered(version)["tools"]["hraftd.simulator"]
        for tool, before in offered(version)["tools"].items():
            now = today(tool)
            assert missing(before, now, f"{version}/{tool}") == []
            assert all(now[flag] == [] for flag in before if before[flag] == [])


@pytest.mark.parametrize("version", VERSIONS)
def test_simulator_accepts_the_faults_and_themes_that_a_manual_named(
    version: str,
) -> None:
    kinds = offered(version)["simulator kinds"]
    assert "kill" in kinds["core"]
    read_options(["--only", ",".join(kinds["core"])])
    if sys.platform != "win32":
        for theme in kinds["whole"]:
            read_options(["--whole", "--only", theme])


@pytest.mark.parametrize("version", VERSIONS)
def test_released_metrics_keep_their_names_labels_and_types(version: str) -> None:
    before = offered(version)["metrics"]
    assert len(before) > 40
    assert _words(before) <= _words(served())


def _words(metrics: dict[str, str]) -> set[tuple[str, ...]]:
    """Return the type of each metric, its name, and its labels in any order."""
    return {(kind, *sorted(re.findall(r"\w+", name))) for name, kind in metrics.items()}


def without_references(part: Any, whole: dict[str, Any]) -> Any:
    """Return part of an API description with its references resolved."""
    match part:
        case {"$ref": str(reference)}:
            target: Any = whole
            for step in reference.removeprefix("#/").split("/"):
                target = target[step]
            return without_references(target, whole)
        case dict():
            return {
                key: without_references(value, whole)
                for key, value in part.items()
                if key not in FOR_PEOPLE or isinstance(value, dict)
            }
        case list():
            return [without_references(each, whole) for each in part]
        case _:
            return part


def missing(before: Any, now: Any, where: str) -> list[str]:
    """Return everything that used to be described and no longer is."""
    match before, now:
        case dict(), dict():
            return [
                line
                for key, value in before.items()
                for line in (
                    missing(value, now[key], f"{where}/{key}")
                    if key in now
                    else [f"{where}/{key}"]
                )
            ]
        case list(), list() if all(isinstance(each, dict) for each in before):
            named = {each.get("name", place): each for place, each in enumerate(now)}
            return [
                line
                for place, value in enumerate(before)
                for line in missing(
                    value, named.get(value.get("name", place)), f"{where}/{place}"
                )
            ]
        case list(), list():
            return [f"{where}: {each}" for each in before if each not in now]
        case str(), list() if where.endswith("/type") and "/requestBody/" in where:
            # A request may take more types than before.
            return missing([before], now, where)
        case str(), str() if where.endswith("/pattern") and "/parameters/" in where:
            # And a parameter may take more forms.
            return [] if f"{now}|".startswith(f"{before}|") else [f"{where}: {now}"]
        case _:
            return [] if before == now else [f"{where}: {before} is {now}"]


@pytest.mark.medium
@pytest.mark.parametrize("version", VERSIONS)
def test_released_routes_keep_their_parameters_statuses_and_fields(
    version: str,
) -> None:
    before = offered(version)["api"]
    now = json.loads(json.dumps(DESCRIPTION))
    assert len(before["paths"]) > 10
    gone = missing(
        without_references(before["paths"], before),
        without_references(now["paths"], now),
        "",
    )
    assert set(gone) <= WITHHELD
