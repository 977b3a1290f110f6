"""
Whatever the next wire version adds stays out of the log while a member is too old.

These tests follow ``hraftd/README.rst`` in a copy of the package. They add two
operations, a condition, an etcd request and a command, without touching the codec.
:mod:`tests.gateway.next_version` runs against that copy, and this process, with the
unchanged package, plays the old member.
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import hraftd
from hraftd.common.encoding.entries import CodecError
from hraftd.node.kv.codec import command_version, decode_command
from hraftd.node.kv.commands import BATCH_VERSION, NEWEST_VERSION
from hraftd.node.kv.store import KeyValueStore

pytestmark = pytest.mark.medium

NEXT = NEWEST_VERSION + 1

#: How many writes of each kind ``next_version.write_concurrently`` sends.
NEW_WRITES, OLD_WRITES = 6, 3

#: A file, a text that occurs once in it, and what to insert after that text.
INSERTIONS = [
    ("common/releases.py", "\nRELEASES = {", f'{NEXT}: "9.9.9", '),
    # An operation.
    ("node/kv/commands.py", "\nOperation = ", "FutureAppend | Count | "),
    (
        "node/kv/commands.py",
        "le=MAX_MILLISECONDS)]\n",
        """
class FutureAppend(msgspec.Struct, frozen=True, array_like=True, tag="z"):
    key: str
    value: str
    ttl: _TTL | None

class Count(msgspec.Struct, frozen=True, array_like=True, tag="y"):
    key: str
    letter: Annotated[str, msgspec.Meta(max_length=1)]
""",
    ),
    (
        "node/kv/state.py",
        "from hraftd.node.kv.commands import (",
        "Count, FutureAppend,",
    ),
    (
        "node/kv/state.py",
        "        match operation:\n",
        """
            case FutureAppend(key, value, ttl):
                record = _latest(key, changes, look_up) or record_of(index, "")
                changes[key] = record_of(index, versioned(record).value + value), ttl
                results.append(None)
            case Count(key, letter):
                record = _latest(key, changes, look_up) or record_of(index, "")
                results.append(versioned(record).value.count(letter))
""",
    ),
    ("node/kv/results.py", "\nOperationResult = ", "int | "),
    # A condition.
    ("node/kv/conditions.py", "\nCondition = ", "IsEmpty | "),
    (
        "node/kv/conditions.py",
        "import INDEX_BYTES, index_in\n",
        """
class IsEmpty(msgspec.Struct, frozen=True, array_like=True, tag="e"):
    key: str
""",
    ),
    (
        "node/kv/conditions.py",
        "    match condition:\n",
        """
        case IsEmpty():
            return record is not None and len(record) == INDEX_BYTES
""",
    ),
    # An etcd request.
    ("node/kv/etcd/requests.py", "\nWriteRequest = ", "Ping | "),
    ("node/kv/etcd/requests.py", "    lease: str\n", "class Ping(Fields): pass\n"),
    (
        "node/kv/etcd/commands.py",
        "\nfrom hraftd.node.kv.etcd.requests import (",
        "Ping,",
    ),
    (
        "node/kv/etcd/commands.py",
        "Sweep | None = None\n",
        "    ping: Ping | None = None\n",
    ),
    ("node/kv/etcd/commands.py", "\n_FIELDS = {", 'Ping: "ping",'),
    (
        "node/kv/etcd/commands.py",
        "    match request:\n",
        "        case Ping(): return {}\n",
    ),
    # A command.
    ("node/kv/commands.py", "\nCommand = (", "Pause |"),
    (
        "node/kv/commands.py",
        "    payload: bytes\n",
        "class Pause(msgspec.Struct, frozen=True): seconds: int\n",
    ),
    ("node/kv/store.py", "\nfrom hraftd.node.kv.commands import (", "Pause,"),
    ("node/kv/store.py", "        match inner:\n", "            case Pause(): pass\n"),
    # Their declarations.
    (
        "node/kv/declarations.py",
        "import EtcdCommand\n",
        "from hraftd.node.kv.commands import Count, FutureAppend, Pause\n"
        "from hraftd.node.kv.conditions import IsEmpty\n",
    ),
    (
        "node/kv/declarations.py",
        "_ROWS: tuple[Declaration[Any], ...] = (",
        f"""
    Declaration(FutureAppend, {NEXT}, Clock.WITH_TTL, WhenFull.MEASURE, _changes_key),
    Declaration(
        Count, {NEXT}, Clock.NEVER, WhenFull.ALLOW, _reads_key,
        syntax=Syntax("count", int, "times"),
    ),
    Declaration(IsEmpty, {NEXT}, Clock.NEVER, WhenFull.ALLOW, _reads_key),
    Declaration(etcd.Ping, {NEXT}, Clock.ALWAYS, WhenFull.ALLOW),
    Declaration(Pause, {NEXT}, Clock.NEVER, WhenFull.MEASURE, letter="p"),
""",
    ),
]


def plant(directory: Path) -> None:
    """Copy hraftd into a directory, and turn the copy into the next wire version."""
    package = directory / "hraftd"
    shutil.copytree(Path(hraftd.__file__).parent, package)
    for name, text, more in INSERTIONS:
        source = (package / name).read_text("utf-8")
        assert source.count(text) == 1, f"{text!r} must occur once in {name}"
        (package / name).write_text(source.replace(text, text + more), "utf-8")


@pytest.fixture(scope="module")
def report(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    directory = tmp_path_factory.mktemp("next_version")
    plant(directory)
    # The embeddable Python for Windows ignores PYTHONPATH.
    program = (
        "import runpy, sys; sys.path[:0] = sys.argv[1:]; "
        "runpy.run_module('tests.gateway.next_version', run_name='__main__')"
    )
    process = subprocess.run(
        [sys.executable, "-c", program, directory, Path(__file__).parents[2]],
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert process.returncode == 0, process.stderr
    return json.loads(process.stdout)


@pytest.mark.parametrize("scenario", ["leader", "follower", "forwarded"])
def test_concurrent_new_operations_are_refused_while_other_writes_succeed(
    report: dict[str, Any], scenario: str
) -> None:
    found = report[scenario]
    assert found["statuses"] == [503] * NEW_WRITES + [200] * OLD_WRITES
    [message] = found["messages"]
    assert f"wire protocol version {NEXT}; upgrade or start c" in message
    assert max(found["required"]) < NEXT


@pytest.mark.parametrize("scenario", ["leader", "follower", "forwarded"])
def test_old_member_can_apply_the_whole_log(
    report: dict[str, Any], scenario: str
) -> None:
    store = KeyValueStore()
    for index, command in enumerate(report[scenario]["log"], 1):
        store.apply(index, bytes.fromhex(command))
    assert [key for key, _ in store.records("", "")] == ["expiring", "plain"]


def test_follower_forwards_new_operations_only_if_it_knows_of_no_old_member(
    report: dict[str, Any],
) -> None:
    assert NEXT not in report["follower"]["forwarded"]
    assert NEXT in report["forwarded"]["forwarded"]


def test_upgraded_cluster_batches_new_operations_and_then_requires_their_version(
    report: dict[str, Any],
) -> None:
    found = report["upgraded"]
    assert found["statuses"] == [200] * (NEW_WRITES + OLD_WRITES)
    assert len(found["log"]) == 1
    assert found["keys"] == [
        "expiring",
        *(f"new{n}" for n in range(NEW_WRITES)),
        "plain",
    ]
    assert found["required"] == [NEXT] * len("abc")


@pytest.mark.parametrize(
    ("name", "needs_time", "is_allowed_when_full"),
    [
        ("operation", False, False),
        ("else branch", False, False),
        ("condition", False, True),
        ("idempotent", False, False),
        ("envelopes", True, False),
        ("batch", False, False),
        ("long", False, False),
        ("etcd", True, True),
        ("command", False, False),
    ],
)
def test_new_part_determines_the_properties_of_its_command(
    report: dict[str, Any], name: str, needs_time: bool, is_allowed_when_full: bool
) -> None:
    found = report["commands"][name]
    assert found["round trips"]
    assert found["encoded in steps"] == found["encoded"]
    assert found["state version"] == NEXT
    assert found["needs time"] == needs_time
    assert found["allowed when full"] == is_allowed_when_full
    # An old node can tell the version, although it cannot decode the command.
    encoded = bytes.fromhex(found["encoded"])
    assert command_version(encoded) == NEXT
    with pytest.raises(CodecError, match=f"unsupported wire version {NEXT}"):
        decode_command(encoded)


def test_long_transaction_with_new_operations_is_applied_in_steps(
    report: dict[str, Any],
) -> None:
    found = report["commands"]["long"]
    # That transaction appends to 50 different keys.
    assert (found["in steps"], found["keys"]) == (True, 50)


def test_new_operation_is_served_over_http_from_its_declaration_alone(
    report: dict[str, Any],
) -> None:
    found = report["http"]
    # The request sets the key to "xyx", and counts the letter x.
    assert found["response"]["results"][1:] == [{"count": "k", "times": 2}]
    assert found["too long"].startswith("invalid letter for 'k'")
    assert "or 'count' and 'letter', or " in found["incomplete"]


def test_new_operation_is_described_in_the_openapi_document(
    report: dict[str, Any],
) -> None:
    # jsonschema needs a DLL that Wine lacks.
    jsonschema = pytest.importorskip("jsonschema", exc_type=ImportError)
    found = report["http"]
    for name, document in ("Transaction", found["request"]), ("Ran", found["response"]):
        components = {"schemas": found["schemas"]}
        schema = {"$ref": f"#/components/schemas/{name}", "components": components}
        jsonschema.validate(document, schema)


def test_encoding_of_new_operations_is_stable(report: dict[str, Any]) -> None:
    """Idempotency digests depend on these bytes, which msgspec produces."""
    assert bytes.fromhex(report["commands"]["envelopes"]["encoded"]) == (
        b"C\0\0\0\0\0\0\0\1O\0\0\0\1t"
        + b"V%cT" % NEXT
        + b"\x94\xa1T\x90\x91\x94\xa1z\xa1k\xa1x\x05\x90"
    )


@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("unmarked", f"marked as wire version {BATCH_VERSION}, but needs {NEXT}"),
        (
            "needlessly marked",
            f"marked as wire version {NEXT}, but needs {BATCH_VERSION}",
        ),
        ("unknown letter", "unknown command type b'?'"),
        ("invalid field", "the command is malformed"),
        ("huge number", "too large"),
        ("surrogate", "not valid Unicode"),
    ],
)
def test_invalid_new_command_is_refused_with_a_reason(
    report: dict[str, Any], name: str, why: str
) -> None:
    assert why in report["errors"][name]
