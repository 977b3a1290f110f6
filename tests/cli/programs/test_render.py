"""``hraftd render``: its templates, its file, and its commands on a simulated clock."""

import os
import stat
import sys
from pathlib import Path
from shlex import quote

import pytest

from hraftd.cli.exit_codes import NOT_RUN, USAGE
from hraftd.cli.programs import template
from hraftd.cli.programs.settings import UnusableKeys
from hraftd.cli.programs.template import InvalidTemplate, Template
from hraftd.common.paths import MAX_TEXT_FILE_BYTES
from tests.cli.programs import posix_only
from tests.cli.programs.world import world

__all__ = ["world"]

pytestmark = pytest.mark.medium

OUTPUT = Path("site.conf")
RENDER = "render site.j2 site.conf --prefix nginx"
PROGRAM = quote(sys.executable)
VALIDATE = f"--validate {quote(f'{PROGRAM} {{}}')}"


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("site.j2").write_text('server {{ keys["upstream/host"] }};\n')


def rendered(text, encoding="utf-8", **keys):
    Path("t").write_bytes(text.encode(encoding))
    return Template(Path("t")).render(keys).decode()


# Templates.


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_template_that_was_saved_on_windows_gives_the_same_file(encoding):
    text = "\xe9 {{ keys.a }}\r\nend\r\n"
    assert rendered(text, encoding, a="1\r\n2") == "\xe9 1\r\n2\nend\n"


def test_values_are_never_evaluated():
    assert rendered("{{ keys.a }}", a="{{ 1 + 1 }} <&>") == "{{ 1 + 1 }} <&>"


@pytest.mark.parametrize(
    "text",
    [
        '{{ keys["gone"] }}',
        '{{ keys["items"] }}',
        "{{ keys.gone }}",
        "{{ keys.values }}",
        '{{ keys.get("gone") }}',
        '{{ keys.get("gone") ~ ":80" }}',
        '{{ keys.get("gone") | upper }}',
        '{{ keys.get("gone") | int }}',
        '{{ [keys.get("gone"), "b"] | join(",") }}',
        '{{ [keys["gone"]] }}',
        '{{ keys["gone"] | int }}',
        '{{ "a" ~ keys["gone"] }}',
        '{% if keys["gone"] %}{% endif %}',
        "{{ kyes }}",
    ],
)
def test_missing_key_is_an_error_that_names_its_line(text):
    with pytest.raises(UnusableKeys, match=r"^t, line 2: "):
        rendered(f"\n{text}", a="1")


def test_template_can_provide_for_a_missing_key():
    text = '{{ keys["b"] | default(1) }} {{ keys.get("b", 2) }} {{ "b" in keys }}'
    assert rendered(text, a="") == "1 2 False"


@pytest.mark.parametrize(
    "expression",
    [
        'keys.get("b") or 1',
        'keys.get("b") | default(1)',
        '0 if keys.get("b") == "on" else 1',
        '1 if keys.get("b") is none else 0',
        '1 if keys.get("b") == none else 0',
        '0 if keys.get("b") != none else 1',
        '1 if keys.get("b", none) is none else 0',
        '0 if keys.get("a") is none else 1',
    ],
)
def test_template_can_test_the_result_of_get(expression):
    assert rendered(f"{{{{ {expression} }}}}", a="") == "1"


def test_template_can_loop_in_order_and_include_a_file_beside_it():
    Path("part").write_text("{{ name }}={{ value }} ")
    text = '{% for name, value in keys.items() %}{% include "part" %}{% endfor %}'
    assert rendered(text, b="2", a="1") == "a=1 b=2 "


def test_invalid_and_oversized_templates_are_refused(monkeypatch):
    with pytest.raises(InvalidTemplate, match=r"^t, line 2: "):
        rendered("\n{% if %}")
    with pytest.raises(InvalidTemplate, match="not valid UTF-8"):
        rendered("caf\xe9 au lait", "latin-1")
    assert rendered("x" * MAX_TEXT_FILE_BYTES)
    with pytest.raises(InvalidTemplate, match="larger than 8 MiB"):
        rendered("x" * (MAX_TEXT_FILE_BYTES + 1))
    monkeypatch.setattr(template, "MAX_OUTPUT_CHARACTERS", 100)
    with pytest.raises(UnusableKeys, match="too large"):
        rendered("{% for _ in range(10**12) %}x{% endfor %}")


# The command.


def test_missing_key_or_an_empty_prefix_keeps_the_old_file(world):
    OUTPUT.write_text("old")
    assert "--allow-empty" in world.shell.run(RENDER).err
    world.type("set nginx/other 1")
    ran = world.shell.run(RENDER)
    assert (ran.status, OUTPUT.read_text()) == (NOT_RUN, "old")
    assert "there is no key 'upstream/host'" in ran.err


@posix_only
def test_new_file_is_private_and_an_old_one_keeps_its_access_and_links(world):
    world.type("set nginx/upstream/host a", RENDER)
    assert stat.S_IMODE(OUTPUT.stat().st_mode) == 0o600
    real = OUTPUT.rename("real")
    OUTPUT.symlink_to(real)
    real.chmod(0o640)
    owner = (1, 2) if os.geteuid() == 0 else (os.geteuid(), os.getegid())
    os.chown(real, *owner)
    world.type("set prod/upstream/host b", f"{RENDER} --prefix prod")
    found = real.stat()
    assert (real.read_text(), OUTPUT.is_symlink()) == ("server b;\n", True)
    assert (stat.S_IMODE(found.st_mode), found.st_uid, found.st_gid) == (0o640, *owner)
    assert sorted(os.listdir()) == ["real", "site.conf", "site.j2"]


def test_mistaken_arguments_change_nothing(world):
    world.type("set nginx/upstream/host a")
    assert world.shell.run("render site.j2 site.j2 --prefix nginx").status == USAGE
    assert world.shell.run("render site.j2 - --prefix nginx").status == USAGE
    assert world.shell.run(f"{RENDER} --validate 'nginx -t'").status == USAGE
    for files in ("site.j2 .", "site.j2 gone/site.conf", "gone site.conf"):
        assert world.shell.run(f"render {files} --prefix nginx").status == NOT_RUN
    assert os.listdir() == ["site.j2"]


def test_file_is_replaced_only_after_its_validation(world):
    OUTPUT.write_text("old")
    world.type("set nginx/upstream/host a")
    for status, content in ((1, "old"), (0, "server a;\n")):
        running = world.shell.begin(f"{RENDER} {VALIDATE}")
        world.settle()
        assert Path(world.programs[-1].command[1]).read_text() == "server a;\n"
        assert OUTPUT.read_text() == "old"
        world.end_program(status)
        assert world.shell.ended(running).status == (NOT_RUN if status else 0)
        assert OUTPUT.read_text() == content
    assert sorted(os.listdir()) == ["site.conf", "site.j2"]


def test_next_run_makes_up_for_a_failed_reload(world):
    world.type("set nginx/upstream/host a")
    for status in (7, 0):
        running = world.shell.begin(f"{RENDER} -- {PROGRAM}")
        world.settle()
        world.end_program(status)
        assert world.shell.ended(running).status == status
    world.type(f"{RENDER} -- {PROGRAM}")
    assert len(world.programs) == 2


def test_watch_reloads_after_each_change_of_the_file_and_retries(world):
    world.begin(f"{RENDER} --watch")
    assert not OUTPUT.exists()
    world.type("set nginx/upstream/host a")
    for _ in range(2):
        world.end_program(1)
        world.settle()
    world.end_program(0)
    assert len(world.programs) == 3
    world.type("set nginx/unused 1")
    world.type("delete --prefix nginx")
    world.settle(40)
    assert (len(world.programs), OUTPUT.read_text()) == (3, "server a;\n")
    world.type("set nginx/upstream/host b")
    assert (len(world.programs), OUTPUT.read_text()) == (4, "server b;\n")
    world.end_program()


def test_file_never_shows_half_of_a_transaction_across_prefixes(world):
    """The stream of one prefix stalls, so the command has to wait for another."""
    Path("site.j2").write_text("{{ keys.a }} {{ keys.b }}")
    world.type("set nginx/a 0", "set prod/b 0")
    world.begin(f"{RENDER} --prefix prod --watch")
    world.end_program()
    site = world.shell.network.sites["localhost:11000"]
    [late] = (it for it in site.channels if b"prod" in watched_path(it))
    late.transport.write = late.transport.writeSequence = lambda _: None
    Path("both.json").write_text('{"nginx/a": "1", "prod/b": "1"}')
    world.type("import both.json")
    world.settle(10)
    assert (len(world.programs), OUTPUT.read_text()) == (2, "1 1")
    world.end_program()


def watched_path(channel):
    requests = getattr(channel, "requests", ())
    return b"".join(it.uri for it in requests if it.uri.startswith(b"/watch"))
