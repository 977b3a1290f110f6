"""``hraftd render``: its options, its file, and its commands on a simulated clock."""

import errno
import glob
import os
import signal
import stat
import struct
import sys
from pathlib import Path
from shlex import quote

import pytest
from twisted.python.failure import Failure

from hraftd.cli.exit_codes import NOT_FOUND, NOT_RUN, USAGE
from hraftd.cli.programs.prefix_mirrors import PrefixMirrors
from hraftd.client import NotAllowed
from tests.cli import Terminal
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
    Path("site.j2").write_bytes(b'server {{ keys["upstream/host"] }};\n')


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
    for option in "--watch", VALIDATE, f"-- {PROGRAM}":
        preview = world.shell.run(f"render site.j2 - --prefix nginx {option}")
        assert preview.status == USAGE
    for option in "--validate 'missing {}'", "-- missing":
        assert world.shell.run(f"{RENDER} {option}").status == NOT_FOUND
    assert world.shell.run(f"{RENDER} --optional other").status == USAGE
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
    assert world.errors.count("exited with status 1; trying again soon") == 2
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


def test_named_prefixes_are_kept_apart_and_may_be_optional(world):
    Path("site.j2").write_text("{{ keys.a }} {{ cart.a }} {{ extra | length }}")
    world.type("set env=prod/a 1", "set base/a 2", "set cart/a 3")
    line = "render site.j2 - --prefix keys=env=prod --prefix cart=base"
    line += " --prefix cart=cart --prefix extra=none"
    assert "'none/'" in world.shell.run(line).err
    for optional in "extra", "none":
        assert world.shell.run(f"{line} --optional {optional}").out == "1 3 0"
    assert "'typo/'" in world.shell.run(f"{line} --prefix typo --optional extra").err


def test_keys_are_undefined_if_every_prefix_has_a_name(world):
    Path("site.j2").write_text("{% for name in keys %}{% endfor %}")
    world.type("set prod/a 1")
    ran = world.shell.run("render site.j2 - --prefix env=prod")
    assert ran.err.endswith("'keys' is undefined")


def test_preview_writes_no_file_and_is_escaped_only_on_a_terminal(world):
    world.type("set nginx/upstream/host '\x1b'")
    preview = "render site.j2 - --prefix nginx"
    assert world.shell.run(preview).out == "server \x1b;\n"
    world.shell.output = Terminal
    assert world.shell.run(preview).out == "server \\x1b;\n"
    assert os.listdir() == ["site.j2"]


def acl(user):
    """Return the attribute that lets the owner write, and one other user read."""
    entries = (1, 6, -1), (2, 4, user), (4, 0, -1), (16, 4, -1), (32, 0, -1)
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *it) for it in entries)


def access():
    attributes = {name: os.getxattr(OUTPUT, name) for name in os.listxattr(OUTPUT)}
    return OUTPUT.stat().st_mode, attributes


@pytest.mark.skipif(sys.platform != "linux", reason="uses extended attributes")
@pytest.mark.parametrize("has_acl", [False, True])
def test_file_keeps_its_acl_and_inherits_none(world, has_acl):
    OUTPUT.touch(0o640)
    try:
        os.setxattr(".", "system.posix_acl_default", acl(4002))
    except OSError:
        pytest.skip("the file system has no ACLs")
    if has_acl:
        os.setxattr(OUTPUT, "system.posix_acl_access", acl(4001))
    before = access()
    world.type("set nginx/upstream/host a", RENDER)
    assert (OUTPUT.read_text(), access()) == ("server a;\n", before)


@posix_only
@pytest.mark.parametrize(
    ("method", "number", "advice"),
    [
        ("touch", errno.EROFS, "make the directory writable"),
        ("chmod", errno.EPERM, "run hraftd as root"),
        ("replace", errno.EBUSY, "mount its directory"),
    ],
)
def test_file_that_cannot_be_replaced_is_refused_with_advice(
    world, monkeypatch, method, number, advice
):
    def refuse(path, argument):
        if method == "replace" and argument.name != OUTPUT.name:
            return os.replace(path, argument)
        raise OSError(number, os.strerror(number))

    OUTPUT.write_text("old")
    world.type("set nginx/upstream/host a")
    monkeypatch.setattr(Path, method, refuse)
    assert advice in world.shell.run(RENDER).err
    assert (OUTPUT.read_text(), len(os.listdir())) == ("old", 2)


def test_file_with_another_hard_link_is_refused(world):
    OUTPUT.write_text("old")
    os.link(OUTPUT, "other")
    world.type("set nginx/upstream/host a")
    assert "other hard links" in world.shell.run(RENDER).err
    os.unlink("other")
    world.type(RENDER)


def test_draft_is_hidden_beside_the_file_and_has_its_extension(world):
    world.type("set nginx/upstream/host a")
    world.shell.begin(f"{RENDER} {VALIDATE}")
    world.settle()
    draft = Path(world.programs[-1].command[1])
    assert (draft.suffix, draft.parent) == (".conf", Path.cwd())
    assert glob.glob("*.conf") == []
    world.end_program()


@posix_only
def test_watch_follows_a_link_that_is_switched_even_during_a_validation(world):
    def switch(release):
        Path(release).mkdir()
        Path("next").symlink_to(release)
        Path("next").replace("current")

    switch("first")
    world.type("set nginx/upstream/host a")
    world.begin(f"render site.j2 current/site.conf --prefix nginx --watch {VALIDATE}")
    switch("second")
    world.end_program()
    world.settle()
    world.end_program()
    world.end_program()
    assert (os.listdir("second"), "wrote" in world.errors) == (["site.conf"], True)
    assert not Path("first/site.conf").exists()


@posix_only
def test_failed_reload_is_repeated_even_if_the_link_then_leads_to_a_current_file(world):
    OUTPUT.symlink_to("first")
    world.type("set nginx/upstream/host a")
    world.begin(f"{RENDER} --watch")
    Path("second").write_text("server a;\n")
    OUTPUT.unlink()
    OUTPUT.symlink_to("second")
    world.end_program(1)
    world.settle(1)
    assert len(world.programs) == 2
    world.end_program()
    # The success has reset the pause to a second, which a quiet second follows.
    world.type("set nginx/upstream/host b")
    world.end_program(1)
    world.settle(0.5)
    assert len(world.programs) == 4
    world.end_program()


@pytest.mark.parametrize(("option", "limit"), [("", 60), ("--command-timeout 9s", 9)])
def test_watch_stops_a_command_that_hangs_and_carries_on(world, option, limit):
    world.type("set nginx/upstream/host a")
    world.begin(f"{RENDER} --watch {option}")
    world.type("set nginx/upstream/host b")
    for _ in range(2):
        world.settle((limit - 7) / 2)
    assert not world.programs[0].is_stopping
    world.settle(5)
    assert world.programs[0].is_stopping
    # A command may well exit with 0 on SIGTERM.
    world.end_program(0)
    assert f"timed out after {limit} s" in world.errors
    assert OUTPUT.read_text() == "server b;\n"
    world.end_program()


def test_command_has_no_timeout_without_watch(world):
    world.type("set nginx/upstream/host a")
    world.shell.begin(f"{RENDER} -- {PROGRAM}")
    world.settle(35)
    world.settle(35)
    assert not world.programs[0].is_stopping
    world.end_program()


@posix_only
def test_watch_reads_its_template_again_on_sighup_unless_it_is_invalid(world):
    world.type("set nginx/upstream/host a")
    world.begin(f"{RENDER} --watch")
    world.end_program()
    for text, note in ("new", "read site.j2 again"), ("{{", "stays in use"):
        Path("site.j2").write_text(text)
        world.send(signal.SIGHUP)
        assert (OUTPUT.read_text(), note in world.errors) == ("new", True)
        if text == "new":
            world.end_program()
    assert len(world.programs) == 2


@pytest.mark.parametrize("during", ["validation", "reload", "wait"])
@pytest.mark.parametrize(
    ("number", "status"), [(signal.SIGINT, 0), (signal.SIGTERM, 143)]
)
def test_ctrl_c_is_the_normal_end_of_a_watch_at_any_moment(
    world, during, number, status
):
    world.type("set nginx/upstream/host a")
    world.begin(f"{RENDER} --watch {VALIDATE}")
    for _ in range(["validation", "reload", "wait"].index(during)):
        world.end_program()
    world.send(number)
    if during != "wait":
        world.end_program(1)
    assert ("because of SIGTERM" in world.errors) == bool(status)
    assert "trying again" not in world.errors
    assert world.status() == status


def test_ctrl_c_is_a_failure_without_watch(world):
    world.type("set nginx/upstream/host a")
    world.begin(RENDER)
    world.send(signal.SIGINT)
    world.end_program(1)
    assert world.status() == 130


def test_watch_fails_if_it_can_no_longer_follow_the_keys(world, monkeypatch):
    callbacks = []
    monkeypatch.setattr(
        PrefixMirrors, "follow", lambda _, on_lost, **__: callbacks.append(on_lost)
    )
    world.begin(f"{RENDER} --watch")
    callbacks[0](Failure(NotAllowed("access was revoked", 403)))
    world.settle()
    ran = world.shell.ended(world.running.pop())
    assert (ran.status != 0, "access was revoked" in ran.err) == (True, True)


def test_watch_says_why_it_cannot_render_and_does_not_retry(world):
    world.begin(f"{RENDER} --watch")
    world.settle(5)
    [line] = world.errors.splitlines()
    assert line.endswith("site.conf stays as it is until the keys change")


@pytest.mark.parametrize("output", ["site.conf", "-"])
def test_cache_serves_a_later_run_during_an_outage(world, output):
    world.type("set nginx/upstream/host a")
    world.type(f"render site.j2 {output} --prefix nginx --cache cache")
    world.shell.network.sites.clear()
    ran = world.shell.run("render site.j2 - --prefix nginx --cache cache")
    assert ran.out == "server a;\n"


def watched_path(channel):
    requests = getattr(channel, "requests", ())
    return b"".join(it.uri for it in requests if it.uri.startswith(b"/watch"))
