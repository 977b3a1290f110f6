"""Every kind of key meets everything that reads or replaces keys, on a real node."""

import json
import sys
from contextlib import ExitStack, suppress
from io import BytesIO
from itertools import takewhile

import pytest

from hraftd import Client, Refused
from hraftd.cli.commands import COMMANDS
from hraftd.node.kv.records import Mark
from tests.cli.real import run
from tests.page.conftest import browser, new_page
from tests.tools.etcd_json import call
from tests.tools.nodes import ProcessCluster
from tests.tools.processes import DEADLINE, until

__all__ = ["browser", "new_page"]

pytestmark = pytest.mark.slow

# A reader shows a key's "value", the value and its "mark", the "record" that holds one
# of etcd's values, or nothing. Pruning deletes a key, keeps it, or keeps it as "drift".
# A restore is tried while all keys are "live", and after all are "gone".
TABLE = """
           plain   ttl    lock   slot   limit  present etcd    leased folder  list
get        value   value  mark   mark   mark   mark    record  record value   value
list       value   value  mark   mark   mark   mark    record  record value   value
watch      value   value  mark   mark   mark   mark    record  record value   value
history    value   value  mark   mark   mark   mark    record  record value   value
lasting    value   -      -      -      -      -       -       -      value   value
export_at  value   -      -      -      -      -       -       -      value   value
undo       value   -      -      -      -      -       -       -      value   value
mirror     value   value  value  value  value  value   record  record value   value
page       value   value  mark   mark   mark   mark    value   value  value   value
backup     value   value  mark   mark   mark   mark    record  record value   value
export     value   -      -      -      -      -       record  -      value   value
run        value   value  -      -      -      value   value   value  -       value
render     value   value  -      -      -      value   value   value  -       value
prune      deleted drift  kept   kept   kept   kept    deleted kept   deleted deleted
audit      named   named  named  named  named  named   named   named  named   named
live       back    back   kept   kept   kept   kept    back    kept   back    back
gone       back    back   -      -      -      -       back    -      back    back
"""

COLUMNS, *ROWS = (line.split() for line in TABLE.strip().splitlines())
EXPECTED = {row: dict(zip(COLUMNS, cells, strict=True)) for row, *cells in ROWS}

PREFIXES = "k/", "etcd/key/k/"

#: The stored name of each kind of key.
KEYS = {
    "plain": "k/plain",
    "ttl": "k/ttl",
    "lock": "k/lock",
    "slot": "k/pool/slots/0",
    "limit": "k/pool",
    "present": "k/present",
    "etcd": "etcd/key/k/etcd",
    "leased": "etcd/key/k/leased",
    "folder": "k/folder/",
    "list": "k/list",
}
MARKS = {"lock": "lock", "slot": "lock", "limit": "lock", "present": "presence"}

#: The rows for each command that reads or replaces keys, and the other commands.
ROWS_OF_COMMANDS = {
    **{name: [name] for name in ("get", "list", "watch", "backup")},
    **{name: [name] for name in ("undo", "run", "render")},
    "history": ["history", "lasting"],
    "export": ["export", "export_at"],
    "import": ["prune"],
    "restore": ["live", "gone"],
}
OTHER_COMMANDS = """
    set delete ttl lock present status nodes remove transfer inspect shell dev secure
    user role recover root-token completion manual
"""

#: The output of ``md5sum``, which resembles the value of a lock.
DIGEST = "0123456789abcdef" * 2 + "  app.tar"


class Store:
    """A node that holds a key of each kind, as its usual writer makes it."""

    def __init__(self, directory, stack):
        processes = ProcessCluster(directory)
        stack.callback(processes.end)
        self.directory = directory
        self._audit_log = directory / "audit.log"
        self.node = processes.start("a", options=["--audit-log", str(self._audit_log)])
        self.client = stack.enter_context(Client(self.node.http, timeout=DEADLINE))
        self.client.keep_history("k/")
        self.start = self.client.set("start", "")
        self._programs = stack.enter_context(ExitStack())
        self.values = self._write()

    def _write(self):
        client, enter = self.client, self._programs.enter_context
        client.set("k/plain", "plain value")
        client.set("k/ttl", DIGEST, ttl=3600)
        lock = enter(client.lock("k/lock", 3600, holder="named"))
        slot = enter(client.semaphore("k/pool", 1, 3600))
        enter(client.present("k/present", "10.0.0.1:80", 3600))
        lease = call(self.node, "lease/grant", {"TTL": 3600})["ID"]
        self._programs.callback(call, self.node, "lease/revoke", {"ID": lease})
        call(self.node, "kv/put", {"key": "k/etcd", "value": "etcd value"})
        call(self.node, "kv/put", {"key": "k/leased", "value": "lent", "lease": lease})
        folder = [{"key": "k/folder/", "flags": 0, "value": ""}]
        self.hraftd("import", "-", given=json.dumps(folder))
        self.hraftd("import", "-", "--prefix", "k/", given='{"list": ["a", "b"]}')
        return {
            "plain": "plain value",
            "ttl": DIGEST,
            "lock": lock.condition.value,
            "slot": slot.condition.value,
            "limit": "hraftd semaphore (limit 1)",
            "present": "10.0.0.1:80",
            "etcd": "etcd value",
            "leased": "lent",
            "folder": "",
            "list": '["a", "b"]',
        }

    def hraftd(self, name, *arguments, given="", statuses=(0,)):
        where = () if "--backup" in arguments else ("--endpoint", self.node.http)
        done = run(name, *where, *map(str, arguments), given=given)
        assert done.returncode in statuses, done.stderr
        return done.stdout

    def json_lines(self, name, *arguments):
        """Return the keys and marks that a command prints for both prefixes."""
        outputs = (self.hraftd(name, it, "--json", *arguments) for it in PREFIXES)
        lines = map(json.loads, "".join(outputs).splitlines())
        return {it["key"]: (it["value"], it.get("ephemeral")) for it in lines}

    def items(self):
        return {it.key: it for it in self.client.items() if it.key in KEYS.values()}

    def describe(self, shown):
        """Return a row of the table, given each key's value and mark as shown."""
        assert shown.keys() <= set(KEYS.values())
        return {kind: self._cell(kind, shown.get(KEYS[kind])) for kind in KEYS}

    def _cell(self, kind, shown):
        if shown is None:
            return "-"
        value, mark = shown
        header, _, rest = value.partition("\n")
        if header.endswith(" text") and (rest, mark) == (self.values[kind], None):
            return "record"
        cells = {None: "value", MARKS.get(kind, "no mark"): "mark"}
        return cells.get(mark, mark) if value == self.values[kind] else value

    def audited_keys(self):
        lines = map(json.loads, self._audit_log.read_text().splitlines())
        return {key for line in lines for key in line.get("keys") or ()}

    def end_programs(self):
        self._programs.close()


def unmarked(values):
    return {key: (value, None) for key, value in values.items()}


def read_get(store):
    answers = {key: store.node.ask("GET", f"/key/{key}?raw") for key in KEYS.values()}
    return {
        key: (it.body.decode(), it.headers.get("hraftd-ephemeral"))
        for key, it in answers.items()
    }


def read_list(store):
    return store.json_lines("list")


def read_watch(store):
    store.client.set("end", "")
    with store.client.watch("", after=store.start) as changes:
        events = [*takewhile(lambda it: it.key != "end", changes)]
    return {
        it.key: (it.value, it.ephemeral) for it in events if it.key in KEYS.values()
    }


def read_history(store):
    return store.json_lines("history", "--recent")


def read_lasting(store):
    changes = store.client.history("k/").changes
    return unmarked({it.key: it.value for it in changes})


def read_export_at(store):
    index = store.client.set("end", "")
    exported = json.loads(store.hraftd("export", "k/", "--at", index))
    return unmarked({f"k/{name}": value for name, value in exported.items()})


def read_undo(store):
    """Return what ``undo`` would revert, given the last write of each key."""
    values = {}
    for item in store.items().values():
        with suppress(Refused):
            changes = store.client.undo(item.index, dry_run=True).changes
            values |= {it.key: it.value for it in changes}
    return unmarked(values)


def read_mirror(store):
    values = {}
    for prefix in PREFIXES:
        with store.client.mirror(prefix) as mirror:
            values |= mirror.items()
    return unmarked(values)


def read_backup(store):
    store.client.backup(file := store.directory / "backup")
    return store.json_lines("list", "--backup", file)


def read_export(store):
    exported = {it: json.loads(store.hraftd("export", it)) for it in PREFIXES}
    return unmarked(
        {it + name: value for it in PREFIXES for name, value in exported[it].items()}
    )


def read_run(store):
    show = "import json, os; print(json.dumps(dict(os.environ)))"
    options = (word for prefix in PREFIXES for word in ("--env", prefix))
    variables = json.loads(
        store.hraftd("run", *options, "--", sys.executable, "-c", show)
    )
    names = {
        key: key.partition("k/")[2].replace("/", "_").upper() for key in KEYS.values()
    }
    return unmarked(
        {key: variables[it] for key, it in names.items() if it in variables}
    )


def read_render(store):
    template = store.directory / "template"
    template.write_text("{% for it in keys %}{{ it }}\t{{ keys[it] }}\n{% endfor %}")
    values = {}
    for prefix in PREFIXES:
        lines = store.hraftd("render", template, "-", "--prefix", prefix).splitlines()
        values |= ((prefix + line).split("\t") for line in lines)
    return unmarked(values)


READERS = {
    "get": read_get,
    "list": read_list,
    "watch": read_watch,
    "history": read_history,
    "lasting": read_lasting,
    "export_at": read_export_at,
    "undo": read_undo,
    "mirror": read_mirror,
    "backup": read_backup,
    "export": read_export,
    "run": read_run,
    "render": read_render,
}


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with ExitStack() as stack:
        yield Store(tmp_path_factory.mktemp("kinds"), stack)


@pytest.fixture
def own_store(tmp_path):
    """Yield a store that the test may change."""
    with ExitStack() as stack:
        yield Store(tmp_path, stack)


def test_table_has_a_cell_for_every_kind_and_reader():
    assert [*KEYS] == COLUMNS
    assert set(MARKS.values()) == {mark.label for mark in Mark}
    assert EXPECTED.keys() == {*READERS, "page", "prune", "audit", "live", "gone"}
    assert COMMANDS.keys() - set(OTHER_COMMANDS.split()) == ROWS_OF_COMMANDS.keys()
    assert all(EXPECTED.keys() >= set(rows) for rows in ROWS_OF_COMMANDS.values())


@pytest.mark.parametrize("reader", READERS)
def test_reader(store, reader):
    assert store.describe(READERS[reader](store)) == EXPECTED[reader]


def test_audit_log(store):
    def row():
        named = store.audited_keys()
        return {kind: "named" if key in named else "-" for kind, key in KEYS.items()}

    until(lambda: row()["list"] == "named", "the last write is in the log")
    assert row() == EXPECTED["audit"]


def test_prune(own_store):
    store, overrides = own_store, []
    for prefix in PREFIXES:
        options = "--prefix", prefix, "--prune", "--allow-empty", "--json"
        overrides += json.loads(store.hraftd("import", "-", *options, given="{}"))[
            "overrides"
        ]
    outcomes = dict.fromkeys(store.items(), "kept") | dict.fromkeys(overrides, "drift")
    row = {kind: outcomes.get(key, "deleted") for kind, key in KEYS.items()}
    assert row == EXPECTED["prune"]


def test_restore(own_store):
    store, backup = own_store, BytesIO()
    store.client.backup(backup.write)
    saved = store.items()

    def restore():
        store.client.restore(BytesIO(backup.getvalue()).read)
        cells = {}
        for key, item in store.items().items():
            old = saved[key]
            assert item.value == old.value
            assert (item.ephemeral, bool(item.ttl)) == (old.ephemeral, bool(old.ttl))
            cells[key] = "kept" if item.index == old.index else "back"
        return {kind: cells.get(key, "-") for kind, key in KEYS.items()}

    assert restore() == EXPECTED["live"]
    store.end_programs()
    for prefix in PREFIXES:
        store.client.delete_prefix(prefix)
    assert restore() == EXPECTED["gone"]


def test_page(store, new_page):
    page = new_page(f"http://{store.node.http}/")
    page.get_by_role("button", name="k/plain", exact=True).wait_for()
    shown = {}
    for key in KEYS.values():
        name = key.removeprefix("etcd/key/")
        button = page.get_by_role("button", name=name, exact=True)
        label = button.evaluate("(button) => button.nextSibling.textContent")
        assert label.startswith("etcd") == (name != key)
        button.click()
        value = page.get_by_label("Value", exact=True)
        assert value.is_editable() == (not label)
        shown[key] = value.input_value(), label if label and name == key else None
        page.keyboard.press("Escape")
    assert store.describe(shown) == EXPECTED["page"]
