"""import and export against a cluster: what they change, print and refuse."""

import io
import json
import sys
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import AsyncMock, Mock

import pytest
from twisted.internet.defer import Deferred, fail

from hraftd.cli.config_files import changes, importing
from hraftd.cli.config_files.importing import SIZEABLE
from hraftd.cli.config_files.merging import is_excluded
from hraftd.cli.config_files.stored import is_ephemeral, read_keys
from hraftd.cli.exit_codes import (
    CONDITION_FAILED,
    DIFFERENT,
    FAILED,
    UNAVAILABLE,
    USAGE,
)
from hraftd.client import Client, Compacted, Item, NotAllowed, Page, Refused
from hraftd.client.failover.retry import Session
from hraftd.node.gateway.limits import Limits
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import MarkedTransaction, Set
from hraftd.node.kv.etcd.layout import LEASED, LEASES, name_of, written

from . import Ran, Shell, Terminal

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Shell:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Session, "page_keys", 2)
    return Shell()


def load(shell: Shell, document: object, options: str = "") -> Ran:
    Path("a.json").write_text(json.dumps(document), "utf-8")
    return shell.run(f"import a.json {options}")


def stored(shell: Shell) -> dict[str, str]:
    items = map(json.loads, shell.run("list --json").out.split("\n")[:-1])
    return {item["key"]: item["value"] for item in items}


def before_each(
    monkeypatch: pytest.MonkeyPatch,
    method: str,
    interfere: Callable[[Client, int], Awaitable[object]],
) -> None:
    """Run another client's writes before each call of a method, counted from 0."""
    original, calls = getattr(Client, method), count()

    def replacement(client: Client, *arguments: Any, **options: Any) -> Deferred[Any]:
        async def call() -> Any:
            await interfere(client, next(calls))
            return await original(client, *arguments, **options)

        return Deferred.fromCoroutine(call())

    monkeypatch.setattr(Client, method, replacement)


def before_each_page(
    monkeypatch: pytest.MonkeyPatch,
    interfere: Callable[[Client, int], Awaitable[object]],
) -> None:
    """Run another client's writes before each page of an export, counted from 0."""
    original, calls = Client._page_reader, count()

    def page_reader(client: Client, *arguments: Any) -> Any:
        reader = original(client, *arguments)

        async def read(after: str | None) -> Any:
            await interfere(client, next(calls))
            return await reader.read(after)

        return SimpleNamespace(read=read)

    monkeypatch.setattr(Client, "_page_reader", page_reader)


@pytest.mark.medium
def test_export_is_sorted_with_one_key_per_line(shell: Shell) -> None:
    load(shell, {"app": {"é": "1", "b": {"c": "x\ny"}, "B": ""}, "apple": "no"})
    expected = '{\n  "B": "",\n  "b/c": "x\\ny",\n  "é": "1"\n}\n'
    assert shell.run("export app/") == Ran(0, expected, "")
    assert shell.run("export app").out == expected
    assert shell.run("export app --json").out.count("\n") == 1
    empty = shell.run("export app/b/c:")
    assert (empty.status, empty.out) == (CONDITION_FAILED, "")
    assert shell.run("export app/b/c: --allow-empty") == Ran(0, "{}\n", "")
    assert shell.run("export").status == USAGE


@pytest.mark.medium
def test_export_and_import_round_trip_exactly(shell: Shell) -> None:
    names = [
        "",
        "/",
        "a",
        "a/",
        "a//b",
        "header",
        "kvs",
        "key",
        " \r\n\0\u2028😀",
        "<<",
    ]
    values = {name: f'{name}["1.10"]\r\n' for name in names} | {"flags": ""}
    assert load(shell, values, "--prefix old/").status == 0
    Path("out.json").write_bytes(shell.run("export old/").out.encode())
    assert shell.run("import out.json --prefix new:").status == 0
    assert json.loads(shell.run("export ''").out) == {
        prefix + name: value
        for prefix in ("old/", "new:")
        for name, value in values.items()
    }


def test_import_writes_only_the_keys_that_changed(shell: Shell) -> None:
    load(shell, {"app": {"same": 1, "changed": 1, "extra": 1}, "apple": 1})
    before = shell.run("get app/same --json").out
    document = {"same": 1, "changed": 2, "new": 3}
    done = load(shell, document, "--prefix app --prune")
    index = json.loads(shell.run("get app/new --json").out)["index"]
    assert done.out.splitlines() == [
        "changed app/changed",
        "deleted app/extra",
        "added   app/new",
        f"done, index {index}: 1 added, 1 changed, 1 deleted, 1 unchanged",
    ]
    assert list(stored(shell)) == ["app/changed", "app/new", "app/same", "apple"]
    assert shell.run("get app/same --json").out == before
    again = load(shell, document, "--prefix app --json")
    assert json.loads(again.out) == {
        "index": None,
        "added": [],
        "changed": [],
        "deleted": [],
        "overrides": [],
    }


def test_import_counts_changes_correctly_if_the_store_also_holds_unrelated_keys(
    shell: Shell,
) -> None:
    load(shell, {f"{letter}{digit}": 1 for letter in "abc" for digit in range(7)})
    done = load(shell, {"a0": 1, "a6": 1, "b": 1, "b3": 1, "c6": 1, "d": 1})
    assert done.out.endswith("2 added, 0 changed, 0 deleted, 4 unchanged\n")


def test_import_dry_run_prints_a_diff_and_changes_nothing(shell: Shell) -> None:
    load(shell, {"a": 1, "b": 1, "text": "x\ny"}, "--prefix p/")
    before = stored(shell)
    document = {"a": 2, "c": "1\n2", "text": "x\nz"}
    options = "--prefix p/ --prune --dry-run"
    assert load(shell, document, options).out.splitlines()[:-1] == [
        *("changed p/a", "deleted p/b", "added   p/c", "changed p/text")
    ]
    assert load(shell, document, f"{options} --show-values").out.splitlines() == [
        "- p/a = 1",
        "+ p/a = 2",
        "- p/b = 1",
        "+ p/c = 1\\n2",
        "~ p/text",
        "    @@ -1,2 +1,2 @@",
        "     x",
        "    -y",
        "    +z",
        "dry run: 1 added, 2 changed, 1 deleted, 0 unchanged",
    ]
    assert stored(shell) == before


def test_import_and_export_escape_control_characters_on_a_terminal(
    shell: Shell,
) -> None:
    shell.output = Terminal
    document = {"\x1b[2J": "\x9b2J"}
    assert "+ \\x1b[2J = \\x9b2J" in load(shell, document, "--dry-run").out
    assert "added   \\x1b[2J" in load(shell, document).out
    assert shell.run("export ''").out == '{\n  "\\u001b[2J": "\\u009b2J"\n}\n'


def test_export_is_utf8_in_any_locale(shell: Shell) -> None:
    load(shell, {"a": "✓"})

    class Pipe(io.TextIOWrapper):
        def getvalue(self) -> str:
            return self.buffer.getvalue().decode()

    shell.output = lambda: Pipe(io.BytesIO(), "cp1252", newline="\r\n")
    assert shell.run("export ''").out == '{\n  "a": "✓"\n}\n'


@pytest.mark.medium
@pytest.mark.parametrize(
    ("document", "options", "status"),
    [
        ({"a": 1}, "--prune", USAGE),
        ({"a": 1}, "--prune --prefix ''", USAGE),
        ({}, "--prune --prefix app/", FAILED),
        ({"section": {}}, "--prune --prefix app/", FAILED),
    ],
)
def test_prune_refuses_an_empty_prefix_or_an_empty_document(
    shell: Shell, document: object, options: str, status: int
) -> None:
    shell.run("set app/key 1")
    assert load(shell, document, options).status == status
    assert stored(shell) == {"app/key": "1"}


@pytest.mark.parametrize("value", [1, 2])
def test_imported_key_is_permanent(shell: Shell, value: int) -> None:
    shell.run("set pool 1 --ttl 1h")
    checked = load(shell, {"pool": value}, "--check")
    assert (checked.status, "loses its TTL" in checked.out) == (DIFFERENT, True)
    load(shell, {"pool": value})
    assert shell.run("ttl pool").out == "none\n"
    assert load(shell, {"pool": value}, "--check").status == 0


def test_keys_that_expire_are_neither_exported_nor_pruned(shell: Shell) -> None:
    transient = {"p/login": "anna", "p/sum": f"{'0' * 32}  app.tar"}
    for key, value in transient.items():
        shell.run(f"set {key} '{value}' --ttl 1h")
    limit = MarkedTransaction((), (Set((("p/lock", "hraftd semaphore 2"),)),))
    shell.group.settled(shell.group.servers["node0"].propose(encode_command(limit)))
    assert shell.run("export p").status == CONDITION_FAILED
    assert load(shell, {"a": 1}, "--prefix p --prune").status == 0
    exported = shell.run("export p")
    assert (json.loads(exported.out), "3 keys" in exported.err) == ({"a": "1"}, True)
    refused = load(shell, {"lock": 1}, "--prefix p --check")
    assert (refused.status, "in use as a lock" in refused.err) == (FAILED, True)
    assert stored(shell).items() > transient.items()
    checked = load(shell, {"a": 1}, "--prefix p --prune --check --json")
    assert checked.status == DIFFERENT
    assert json.loads(checked.out)["overrides"] == [*transient]
    assert load(shell, {"a": 1}, "--prefix p --prune").out.splitlines() == [
        *(f"kept    {key} (an override with a TTL)" for key in transient),
        "nothing to do: 0 added, 0 changed, 0 deleted, 1 unchanged, 2 kept",
    ]
    excluding = "--prefix p --prune --check --exclude login --exclude sum"
    assert load(shell, {"a": 1}, excluding).status == 0
    assert load(shell, {"sum": 1}, "--prefix p --dry-run").status == 0
    both_streams = io.StringIO()
    shell.output = lambda: both_streams
    assert "}\nhraftd export: left out" in shell.run("export p").out


def test_etcds_leases_and_their_keys_are_not_settings() -> None:
    for lease in (0, 7):
        item = Item(name_of(b"a"), written(b"1", 0, 1, lease), 1)
        assert is_ephemeral(item) == bool(lease)
    assert all(is_ephemeral(Item(f"{it}7", "", 1)) for it in (LEASES, LEASED))


def test_etcd_keys_with_a_lease_are_not_imported(shell: Shell) -> None:
    kvs = [{"key": "YQ==", "value": "MQ=="}, {"key": "Yg==", "value": "", "lease": 7}]
    ran = load(shell, {"header": {"cluster_id": 1, "revision": 1}, "kvs": kvs})
    assert (stored(shell), "1 key with a lease" in ran.err) == ({"a": "1"}, True)


@pytest.mark.parametrize(
    ("earlier", "later", "expected"),
    [
        ({"a": {"b": {"c": 1}}, "a0": 2}, {"a": None}, {"a": "", "a0": "2"}),
        ({"a/b": 1, "a.b": 2}, {"a": [1]}, {"a": "[1]", "a.b": "2"}),
        ({"a": False}, {"a": {"b": {"c": 1}}}, {"a/b/c": "1"}),
        ({"a": {"b": 1}}, {"a": {"c": 2}}, {"a/b": "1", "a/c": "2"}),
        ({"x": 0}, {"a": 1, "a/b": 2}, {"x": "0", "a": "1", "a/b": "2"}),
        ({"a/b": 1}, [{"key": "a", "flags": 0, "value": ""}], {"a": "", "a/b": "1"}),
    ],
)
def test_later_file_wins_over_a_whole_section(
    shell: Shell, earlier: object, later: object, expected: dict[str, str]
) -> None:
    Path("b.json").write_text(json.dumps(later))
    assert load(shell, earlier, "b.json").status == 0
    assert stored(shell) == expected


def test_later_files_win_and_all_are_one_transaction(shell: Shell) -> None:
    Path("base.yaml").write_text("db: {host: a, port: 1}", "utf-8")
    Path("prod.json").write_text('{"db/host": "b"}', "utf-8")
    Path("empty.yaml").touch()
    line = "import base.yaml prod.json --prefix app --prune"
    assert shell.run(f"{line} --check").status == DIFFERENT
    assert shell.run(f"{line} empty.yaml").status == FAILED
    assert stored(shell) == {}
    assert shell.run(f"{line} empty.yaml --allow-empty").status == 0
    assert stored(shell) == {"app/db/host": "b", "app/db/port": "1"}
    rows = shell.run("list --json").out.splitlines()
    assert len({json.loads(row)["index"] for row in rows}) == 1
    assert shell.run(f"{line} --check").status == 0


@pytest.mark.medium
@pytest.mark.parametrize(
    "excluded", ["secret", "secret/", "app/secret", "*et/*", "*/secret", "*/secret/"]
)
def test_excluded_keys_are_neither_imported_nor_pruned(
    shell: Shell, excluded: str
) -> None:
    load(shell, {"secret/a": 0, "secret/b": 0, "secrets": 0}, "--prefix app")
    document = {"secret/a": 1, "x": 1}
    load(shell, document, f"--prefix app --prune --exclude '{excluded}'")
    assert stored(shell) == {"app/secret/a": "0", "app/secret/b": "0", "app/x": "1"}


@pytest.mark.parametrize(
    ("typed", "covered", "other"),
    [
        ("a[1]", "a[1]", "a[1]x"),
        ("a[1]", "a[1]/b", "a[2]/b"),
        ("*.key", "tls.key", "tls.keys"),
        ("a?", "ab/c", "abc/d"),
    ],
)
def test_exclusion_is_both_a_text_and_a_pattern(
    typed: str, covered: str, other: str
) -> None:
    options = SimpleNamespace(exclude=[typed], prefix="app/", literal=False)
    assert is_excluded(f"app/{covered}", options)
    assert not is_excluded(f"app/{other}", options)


def test_exclusion_of_every_key_needs_allow_empty(shell: Shell) -> None:
    assert "leaves no keys" in load(shell, {"a": 1}, "--exclude a").err
    assert load(shell, {"a": 1}, "--exclude a --allow-empty").status == 0


@pytest.mark.medium
def test_drastic_prune_is_announced_and_refused_if_nobody_can_be_asked(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    load(shell, dict.fromkeys(map(str, range(SIZEABLE)), 1), "--prefix p")
    warning = f"--prune would delete {SIZEABLE} of the {SIZEABLE} keys under 'p/'"
    assert warning in load(shell, {"a": 1}, "--prefix p --prune --dry-run").err
    refusal = f"{warning}; if the files are complete, add --yes"
    monkeypatch.setattr(sys, "stdin", None)
    assert load(shell, {"a": 1}, "--prefix p --prune").err == refusal
    # The terminal has already reached the end of its input.
    typed = Terminal("yes\n")
    typed.buffer = io.BytesIO(b'{"a": 1}')
    monkeypatch.setattr(sys, "stdin", typed)
    assert shell.run("import - --prefix p --prune").err == refusal
    # The shell keeps the terminal to itself.
    monkeypatch.setattr(importing, "current_thread", object)
    assert load(shell, {"a": 1}, "--prefix p --prune").err == refusal


@pytest.mark.medium
@pytest.mark.parametrize(
    ("existing", "kept", "asks"),
    [
        (SIZEABLE, SIZEABLE // 2 - 1, True),
        (SIZEABLE, SIZEABLE // 2, False),
        (SIZEABLE - 1, 1, False),
    ],
)
def test_prune_asks_before_it_deletes_most_of_a_sizeable_prefix(
    shell: Shell, monkeypatch: pytest.MonkeyPatch, existing: int, kept: int, asks: bool
) -> None:
    everything = dict.fromkeys(map(str, range(existing)), 1)
    part = dict.fromkeys(map(str, range(kept)), 1)
    answers = [(io.StringIO("yes\n"), "", False), (Terminal("no\n"), "", False)]
    answers += [(Terminal("yes\n"), "", True), (io.StringIO(), "--yes", True)]
    for stdin, option, agrees in answers:
        load(shell, everything, "--prefix p")
        monkeypatch.setattr(sys, "stdin", stdin)
        is_pruned = agrees or not asks
        ran = load(shell, part, f"--prefix p --prune {option}")
        assert ran.status == (0 if is_pruned else FAILED)
        assert len(stored(shell)) == (kept if is_pruned else existing)


@pytest.mark.medium
def test_import_of_two_keys_does_not_read_the_keys_between_them(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    last = "\ue000"
    load(shell, {"a": 1, last: 1, **dict.fromkeys(map(chr, range(0x100, 0x500)), 1)})
    monkeypatch.setattr(Session, "page_keys", 1000)
    original, read = Client.list, []

    def count_keys(client: Client, *arguments: Any, **options: Any) -> Deferred[Any]:
        listing = original(client, *arguments, **options)
        return listing.addCallback(lambda page: read.extend(page.items) or page)

    monkeypatch.setattr(Client, "list", count_keys)
    assert "2 unchanged" in load(shell, {"a": 1, last: 1}).out
    assert len(read) == len(("a", "the key after it", last))


@pytest.mark.parametrize("has_more", [False, True])
def test_comparison_makes_progress_with_every_page(has_more: bool) -> None:
    """The first page ends just before the wanted key, and the second has no use."""
    almost = "a" + "\U0010ffff" * 2000
    pages = [
        Page(1, (Item(almost, "", 1),), more=True),
        Page(1, () if has_more else (Item(almost + "x", "", 1),), more=has_more),
    ]
    read = AsyncMock(side_effect=pages)
    client = Mock(_page_reader=lambda *_: Mock(read=read))
    assert Deferred.fromCoroutine(read_keys(client, ["a", "b"])).result == {}
    assert read.call_args.args == (almost, 1)


def test_export_that_fails_halfway_is_not_valid_json(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    load(shell, dict.fromkeys("abcdef", 1))

    async def fail_later(client: Client, call: int) -> None:
        if call:
            raise Compacted("forgotten", None)

    before_each_page(monkeypatch, fail_later)
    ran = shell.run("export ''")
    assert (ran.status, ran.out) == (UNAVAILABLE, '{\n  "a": "1",\n  "b": "1"')


@pytest.mark.medium
@pytest.mark.parametrize(
    ("key", "counts"),
    [
        ("same", "1 added, 2 changed"),
        ("changed", "1 added, 0 changed"),
        ("new", "0 added, 1 changed"),
    ],
)
def test_import_starts_over_after_a_concurrent_write(
    shell: Shell, monkeypatch: pytest.MonkeyPatch, key: str, counts: str
) -> None:
    load(shell, {"same": 1, "changed": 1})

    async def write_once(client: Client, call: int) -> None:
        if call == 0:
            await client.set(key, "2")

    before_each(monkeypatch, "transact", write_once)
    document = {"same": "1", "changed": "2", "new": "2"}
    assert counts in load(shell, document).out
    assert stored(shell) == document


def test_import_gives_up_if_another_client_keeps_changing_a_key(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    before_each(monkeypatch, "transact", lambda client, _: client.set("a", "other"))
    assert load(shell, {"a": 1, "b": 1}).status == CONDITION_FAILED
    assert stored(shell) == {"a": "other"}


def test_only_changed_keys_count_towards_the_import_limit(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changes, "_LIMITS", Limits(max_operations=3))
    refused = load(shell, dict.fromkeys("abcd", 1), "--prefix p/")
    assert refused.status == FAILED
    assert refused.err.startswith("a.json: a single import can change at most 3 keys")
    assert stored(shell) == {}
    assert load(shell, dict.fromkeys("abc", 1), "--prefix p/").status == 0
    assert load(shell, dict.fromkeys("abcdef", 1), "--prefix p/").status == 0
    assert load(shell, {"a": 1}, "--prefix p/ --prune").status == FAILED
    assert len(stored(shell)) == 6
    assert load(shell, {"a": 1}, "--prefix p/ --prune --check").status == DIFFERENT
    assert load(shell, dict.fromkeys("abc", 1), "--prefix p/ --prune").status == 0
    assert len(stored(shell)) == 3


def test_prune_stops_reading_once_it_has_found_too_many_keys(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    load(shell, dict.fromkeys("abcdefgh", 1), "--prefix p/")
    monkeypatch.setattr(changes, "_LIMITS", Limits(max_operations=1))
    seen = []
    monkeypatch.setattr(changes, "is_setting", lambda it: seen.append(it.key) or True)
    assert "at most 1 keys" in load(shell, {"a": 1}, "--prefix p/ --prune").err
    assert seen == ["p/b", "p/c"]


@pytest.mark.medium
def test_import_over_the_size_limit_changes_nothing(shell: Shell) -> None:
    refused = load(shell, dict.fromkeys("abcdefghi", "x" * 1_000_000))
    assert "8 MiB" in refused.err
    assert stored(shell) == {}


@pytest.mark.medium
@pytest.mark.parametrize("is_key", [True, False])
def test_oversized_key_or_value_is_reported_with_its_line_number(
    shell: Shell, is_key: bool
) -> None:
    line = f"{'K' * 1025}=1" if is_key else f"B={'x' * (1 << 20)}x"
    Path("a.env").write_text(f"A=1\n{line}\n", "utf-8")
    assert "warning: a.env, line 2: " in shell.run("import a.env --dry-run").err
    refused = shell.run("import a.env")
    assert (refused.status, refused.err[:15]) == (FAILED, "a.env, line 2: ")
    assert stored(shell) == {}


@pytest.mark.parametrize(
    ("key", "status"), [("k" * 1025, 409), ("k", 400)], ids=["long", "short"]
)
def test_size_is_not_blamed_for_a_refusal_that_has_another_reason(
    shell: Shell, monkeypatch: pytest.MonkeyPatch, key: str, status: int
) -> None:
    monkeypatch.setattr(importing, "make_plan", Mock(side_effect=Refused("no", status)))
    assert load(shell, {key: 1}) == Ran(FAILED, "", "no")


def test_key_and_value_of_the_largest_size_cause_no_warning(shell: Shell) -> None:
    limits = Limits()
    document = {"k" * limits.max_key_bytes: "v" * limits.max_value_bytes}
    assert load(shell, document, "--dry-run").err == ""


def test_key_that_begins_a_denied_prefix_is_compared_alone(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    def deny(*_: object, **__: object) -> Deferred[Any]:
        return fail(NotAllowed("it is denied", 403))

    def page_reader(client: Client, prefix: str, level: str) -> Any:
        if "db/secret".startswith(prefix):
            return SimpleNamespace(read=deny)
        return real(client, prefix, level)

    load(shell, {"db": 1, "db2": 1})
    real = Client._page_reader
    monkeypatch.setattr(Client, "_page_reader", page_reader)
    ran = load(shell, {"d": 1, "db": 1, "db2": 2}, "--dry-run")
    assert ran.out.endswith("1 added, 1 changed, 0 deleted, 1 unchanged\n")
    # A key that the user may not read must not count as absent.
    monkeypatch.setattr(Client, "get", deny)
    assert load(shell, {"d": 1}, "--dry-run").status == FAILED


def test_export_is_consistent_even_if_keys_change_between_pages(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    load(shell, dict.fromkeys("bcdefg", "old"), "--prefix p/")

    async def write(client: Client, call: int) -> None:
        await client.set_all({"p/a": str(call), "p/z": str(call), "q": "elsewhere"})
        if call == 2:
            await client.delete("p/b")

    before_each_page(monkeypatch, write)
    exported = json.loads(shell.run("export p/").out)
    assert exported == {"a": "0", "z": "0", **dict.fromkeys("bcdefg", "old")}


def test_export_is_not_delayed_by_concurrent_no_op_writes(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The export must not have to wait for the watch's keep-alive."""
    values = dict.fromkeys("abc", "1")
    load(shell, values)

    async def write(client: Client, call: int) -> None:
        await client.delete("absent")

    before_each_page(monkeypatch, write)
    start = shell.group.clock.seconds()
    assert json.loads(shell.run("export ''").out) == values
    assert shell.group.clock.seconds() - start < 2


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.yml", "---\na: 1\n---\n---\na: 2\n"),
        ("a.properties", "#---\na=1\n#---\n\na=2\n"),
    ],
)
def test_user_chooses_one_of_several_documents(
    shell: Shell, name: str, text: str
) -> None:
    Path(name).write_text(text, "utf-8")
    refused = shell.run(f"import {name}")
    assert refused.status == FAILED
    assert "2 documents (at lines 2, 5); choose one with --document N" in refused.err
    assert "no document 3" in shell.run(f"import {name} --document 3").err
    assert shell.run(f"import {name} --document 0").status == USAGE
    assert shell.run(f"import {name} {name} --document 1").status == USAGE
    assert stored(shell) == {}
    for number in "12":
        shell.run(f"import {name} --document {number}")
        assert stored(shell) == {"a": number}


@pytest.mark.medium
@pytest.mark.parametrize(
    "document",
    [
        [{"key": "app/a", "flags": 0, "value": "MQ=="}],
        {
            "header": {"cluster_id": 1, "revision": 1},
            "kvs": [{"key": "YXBwL2E=", "value": "MQ=="}],
        },
        {"app/a": "1"},
    ],
    ids=["consul", "etcd", "hraftd"],
)
def test_prune_does_not_move_live_keys_under_a_doubled_prefix(
    shell: Shell, document: object
) -> None:
    before = {"app/a": "0", "app/old": "0", "other": "0"}
    load(shell, before)
    refused = load(shell, document, "--prefix app/ --prune")
    assert refused.status == FAILED
    assert "add --full-keys" in refused.err
    outside = load(shell, document, "--prefix other/ --prune --full-keys")
    assert "'app/a' does not begin with 'other/'" in outside.err
    assert stored(shell) == before
    assert load(shell, document, "--prefix app/ --prune --full-keys").status == 0
    assert stored(shell) == {"app/a": "1", "other": "0"}
    assert load(shell, document, "--prefix copy/ --prune").status == 0
    assert stored(shell)["copy/app/a"] == "1"


@pytest.mark.parametrize("document", [{"app/new": 1}, {"app/live": 1, "other": 1}])
def test_doubled_prefix_is_refused_if_all_keys_have_it_or_one_would_move(
    shell: Shell, document: dict[str, int]
) -> None:
    load(shell, {"app/live": "0"})
    refused = load(shell, document, "--prefix app/ --prune")
    assert "add --full-keys" in refused.err
    assert stored(shell) == {"app/live": "0"}
    assert load(shell, {}, "--prefix app/ --prune --allow-empty").status == 0


@pytest.mark.parametrize(
    ("old", "document"),
    [("app/old", {"app/new": "1", "other": "1"}), ("app/app/old", {"app/new": "1"})],
)
def test_section_may_be_named_like_the_prefix(
    shell: Shell, old: str, document: dict[str, str]
) -> None:
    load(shell, {old: "0"})
    assert load(shell, document, "--prefix app/ --prune").status == 0
    assert stored(shell) == {f"app/{key}": "1" for key in document}
