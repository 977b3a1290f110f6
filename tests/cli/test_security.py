"""Creating the directory of a secure cluster, and running commands with it."""

import io
import json
import os
import ssl
import stat
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from hraftd.cli import dispatch
from hraftd.cli.arguments.parsing import read_options
from hraftd.cli.commands import COMMANDS, load
from hraftd.cli.exit_codes import DONE, FAILED, CommandError
from hraftd.cli.output import Screen
from hraftd.common.environment import CLIENT_VARIABLES
from hraftd.security.directory import read_directory
from hraftd.security.users import ANYONE, Users, basic_authorization
from tests.client.served import ServedNode
from tests.tools.ports import free_port

from . import Ran, Terminal

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    Ask = Callable[..., Ran]


def run(*words: str, output: type[io.StringIO] = io.StringIO) -> Ran:
    screen = Screen(output(), output())
    if words[0] == "user":
        words += "--endpoint", f"127.0.0.1:{free_port()}"
    try:
        main = load(COMMANDS[words[0]].main)
        status = main(read_options(words[0], words[1:]), screen)
    except CommandError as stop:
        return Ran(stop.status, screen.out.getvalue(), stop.line)
    return Ran(status, screen.out.getvalue(), screen.err.getvalue())


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Return a directory created by ``hraftd secure``."""
    made = tmp_path / "secure"
    assert run("secure", str(made)).status == DONE
    return made


def test_secure_command_lists_the_files_it_creates_and_the_next_steps(
    tmp_path: Path,
) -> None:
    made = run("secure", str(tmp_path / "a"))
    names = [line.split()[0] for line in made.out.splitlines()]
    assert {str(path) for path in (tmp_path / "a").iterdir()} == set(names)
    if os.name == "posix":
        assert stat.S_IMODE((tmp_path / "a").stat().st_mode) == 0o700
    other = str(tmp_path / "b b")
    *_, last = run("secure", other, output=Terminal).out.splitlines()
    assert last.endswith((f"with --secure '{other}'", f'with --secure "{other}"'))
    made = run("secure", str(tmp_path / "c"), "--json")
    assert set(json.loads(made.out)["files"]) == {Path(path).name for path in names}


def test_secure_command_does_not_overwrite_an_existing_directory(
    directory: Path,
) -> None:
    """A second call would lock everybody out."""
    before = (directory / "ca.key").read_bytes()
    again = run("secure", str(directory))
    assert (again.status, again.out) == (FAILED, "")
    assert "is not empty" in again.err
    assert (directory / "ca.key").read_bytes() == before
    assert f"add a user with: hraftd user {directory} NAME RIGHT..." in again.err
    assert run("user", str(directory), "app", "read").status == DONE


def test_user_command_prints_credentials_without_storing_the_password(
    directory: Path,
) -> None:
    """The output can be used with curl and as HRAFTD_USER."""
    made = run("user", str(directory), "app", "write:app/", "read:config/")
    assert made.status == DONE
    assert made.err.startswith("Only the file has changed")
    [user] = made.out.splitlines()
    text = read_directory(directory).text("users")
    found = Users.parse(text, ()).find(basic_authorization(user))
    assert found is not None
    assert found.name == "app"
    assert found.may_write("app/x")
    assert found.may_read("config/x")
    assert not found.may_write("config/x")
    assert user.partition(":")[2] not in text
    told = run("user", str(directory), "b", output=Terminal)
    assert "not be shown again" in told.err
    assert json.loads(run("user", str(directory), "c", "--json").out)["name"] == "c"


def test_remove_old_lists_exactly_what_it_revokes(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    where = str(directory)
    run("user", where, "other")
    for folder, right in (("old", "write"), ("new", "read")):
        (directory.parent / folder).mkdir()
        monkeypatch.chdir(directory.parent / folder)
        run("user", where, "app", right)
        run("user", where, "--cert", "app")
    listed = run("user", where, "--list", "app").out.splitlines()
    password, _, certificate, _ = (line.split()[1] for line in listed)
    assert run("user", where, "--remove-old", "app").out.splitlines() == [
        f"revoked app's password {password}",
        f"revoked app's certificate {certificate}",
    ]
    run("user", where, "app")
    revoked = json.loads(run("user", where, "--remove-old", "app", "--json").out)
    assert revoked == {
        "name": "app",
        "revoked": "password",
        "sha256": listed[1].split()[1],
    }


def test_adding_a_second_password_warns_that_the_first_keeps_its_access_rights(
    directory: Path,
) -> None:
    """The message also explains how to revoke them."""
    where = str(directory)
    run("user", where, "app", "write")
    again = run("user", where, "app", "read")
    assert "still works and has its own rights (write)" in again.err
    assert f"hraftd user {where} --set-rights app RIGHT..." in again.err
    assert f"hraftd user {where} --remove-old app" in again.err
    for said in (
        "once it can reach a node\n",
        "app has only one password; add another first\n",
    ):
        removed = run("user", where, "--remove-old", "app")
        assert removed.status == DONE
        assert removed.err.endswith(said)
        assert run("user", where, "--list").out.endswith("  read\n")
    run("user", where, "app")
    changed = run("user", where, "--set-rights", "app", "read:a/", "read:b/")
    assert "Only the file has changed" in changed.err
    run("user", where, "b", "write:b/")
    rows = [line.split() for line in run("user", where, "--list").out.splitlines()]
    assert [(name, *rights) for name, _, *rights in rows] == [
        ("app", "read:a/", "read:b/"),
        ("app", "read:a/", "read:b/"),
        ("b", "write:b/"),
    ]
    assert run("user", where, "--remove", "app").status == DONE
    (line,) = run("user", where, "--list", "--json").out.splitlines()
    assert json.loads(line) == {
        "name": "b",
        "rights": ["write:b/"],
        "sha256": rows[2][1],
    }


def test_listing_the_users_shows_the_name_that_was_mistyped(directory: Path) -> None:
    where = str(directory)
    run("user", where, "app", "read")
    refused = run("user", where, "--remove", "ap")
    assert refused.err.endswith(f"list the users with: hraftd user {where} --list")
    name, *_ = run("user", where, "--list").out.split()
    assert run("user", where, "--remove", name).status == DONE


def test_anonymous_user_gets_rights_but_no_password(directory: Path) -> None:
    made = run("user", str(directory), ANYONE, "read:public/")
    assert made.out == "done; anonymous requests now have these rights\n"
    users = Users.parse(read_directory(directory).text("users"), ())
    assert users.anyone.may_read("public/x")
    assert "already had" not in run("user", str(directory), ANYONE, "read").err


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["a b", "read"], "not a valid user name"),
        (["a", "reed"], "invalid access right 'reed'"),
        (["a", "hunter2"], "invalid access right (not shown"),
        (["a", "app:hunter2"], "invalid access right (not shown"),
        (["a", "admin:hunter/2"], "invalid access right (not shown"),
        (["a", "list:prod/"], "invalid access right 'list:prod/'"),
        (["a", "read:prod/*/flags/"], "* is not a wildcard"),
        (["a", "read", "call:get_*"], "* is not a wildcard"),
        (["admin"], "admin"),
        (["--remove", "a"], "unknown user a"),
        (["--remove", "admin"], "admin.password"),
        (["--set-rights", "a", "read"], "unknown user a"),
        (["--rotate", "a"], "unknown user a"),
        (["--rotate", "anyone"], "anyone has no password"),
    ],
)
def test_invalid_user_command_leaves_the_users_file_unchanged(
    directory: Path, words: list[str], said: str
) -> None:
    before = (directory / "users").read_bytes()
    ran = run("user", str(directory), *words)
    assert (ran.status, ran.out) == (FAILED, "")
    assert said in ran.err
    assert (directory / "users").read_bytes() == before


def test_error_for_a_missing_security_directory_says_how_to_create_it(
    tmp_path: Path,
) -> None:
    ran = run("user", str(tmp_path / "none"), "app")
    assert (ran.status, ran.out) == (FAILED, "")
    assert f"hraftd secure {tmp_path / 'none'}" in ran.err
    assert run("secure", str(tmp_path / "none")).status == DONE
    assert run("user", str(tmp_path / "none"), "app").status == DONE


# With a secure node.


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the node's security directory, with the password of ``app`` next to it."""
    made = tmp_path_factory.mktemp("cluster") / "secure"
    run("secure", str(made))
    user = run("user", str(made), "app", "write:app/", "write:apt/a/").out.strip()
    made.with_name("app").write_text(user)
    dev = run("user", str(made), "dev", "write:prod/", "deny:prod/db/secret").out
    made.with_name("dev").write_text(dev.strip())
    return made


@pytest.fixture(scope="module")
def node(secure: Path) -> Iterator[ServedNode]:
    served = ServedNode(secure)
    yield served
    served.end()


@pytest.fixture
def ask(monkeypatch: pytest.MonkeyPatch, node: ServedNode) -> Ask:
    """Return a function that runs a command against the node with given variables."""

    def ask(*words: str, **variables: object) -> Ran:
        for name in CLIENT_VARIABLES:
            monkeypatch.delenv(name, raising=False)
        monkeypatch.setenv("HRAFTD_ENDPOINTS", node.address)
        for name, value in variables.items():
            monkeypatch.setenv(f"HRAFTD_{name}", str(value))
        screen = Screen(io.StringIO(), io.StringIO())

        async def perform() -> int:
            reactor = node.background.reactor
            return await dispatch.perform(words[0], options, screen, reactor)

        try:
            options = read_options(words[0], words[1:])
            dispatch.prepare(words[0], options, screen)
            status = node.background.wait(perform)
        except CommandError as stop:
            return Ran(stop.status, screen.out.getvalue(), stop.line)
        return Ran(status, screen.out.getvalue(), screen.err.getvalue())

    return ask


def test_security_directory_in_an_option_or_a_variable_grants_admin_access(
    ask: Ask, secure: Path
) -> None:
    assert ask("set", "x", "1", "--secure", str(secure)).status == DONE
    assert ask("get", "x", SECURE=secure).out == "1\n"
    assert "1 of 1 members reachable" in ask("status", SECURE=secure).out
    # The option takes precedence over all variables.
    told = {"CA": secure / "ca.pem", "USER": "app:wrong"}
    assert ask("get", "x", "--secure", str(secure), **told).status == DONE


def test_ca_and_user_environment_variables_grant_only_that_users_access_rights(
    ask: Ask, secure: Path
) -> None:
    told = {"CA": secure / "ca.pem", "USER": secure.with_name("app").read_text()}
    assert ask("set", "app/1", "v", **told).status == DONE
    assert ask("get", "app/1", **told).out == "v\n"
    for words in (["get", "x"], ["list", "x/"], ["remove", "node0"]):
        ran = ask(*words, **told)
        assert (ran.status, ran.out) == (FAILED, "")
        assert "app is not allowed to" in ran.err
        assert ran.err.endswith("ask the cluster's administrator")
    assert ask("list", "--secure", str(secure), **told).status == DONE
    for words in (["history"], ["delete", "--prefix"]):
        assert "write 'app/'" in ask(*words, "app", **told).err
        assert ask(*words, "app/", **told).status == DONE


def test_only_list_leaves_out_denied_keys(
    ask: Ask, secure: Path, tmp_path: Path
) -> None:
    told = {"CA": secure / "ca.pem", "USER": secure.with_name("dev").read_text()}
    ask("set", "prod/db/secret", "s", SECURE=secure)
    file = tmp_path / "a.json"
    file.write_text(json.dumps({"prod/db": "1", "prod/z": "2"}))
    assert "2 added" in ask("import", str(file), **told).out
    assert "2 unchanged" in ask("import", str(file), **told).out
    assert ask("list", "--keys", **told) == Ran(
        DONE,
        "prod/db\nprod/z\n",
        "left out the keys that you may not read, outside 'prod/' and under "
        "'prod/db/secret'\n",
    )
    assert ask("list", "prod/z", **told).err == ""
    file.write_text('{"z": "2"}')
    for words in (
        ["export", "prod/"],
        ["history", "prod/"],
        ["delete", "--prefix", "prod/"],
        ["import", str(file), "--prefix", "prod/", "--prune"],
    ):
        ran = ask(*words, **told)
        assert (ran.status, ran.out) == (FAILED, "")
        assert "'prod/db/secret' is denied" in ran.err


def test_user_may_import_into_all_prefixes_that_they_may_write(
    ask: Ask, secure: Path, tmp_path: Path
) -> None:
    def load(values: dict[str, int]) -> Ran:
        (tmp_path / "a.json").write_text(json.dumps(values))
        return ask("import", str(tmp_path / "a.json"), **told)

    told = {"CA": secure / "ca.pem", "USER": secure.with_name("app").read_text()}
    assert "2 added" in load({"app/i": 1, "apt/a/i": 1}).out
    assert "1 changed, 0 deleted, 1 unchanged" in load({"app/i": 1, "apt/a/i": 2}).out
    assert "'apt/b/i'" in load({"app/i": 3, "apt/a/i": 3, "apt/b/i": 3}).err
    assert ask("get", "app/i", **told).out == "1\n"


@pytest.mark.medium
def test_access_errors_suggest_a_fix_and_never_show_a_password(
    ask: Ask, secure: Path, tmp_path: Path
) -> None:
    ca = secure / "ca.pem"
    other = tmp_path / "other"
    run("secure", str(other))
    (other / "ca.pem").write_bytes(ca.read_bytes())
    how = "HRAFTD_CA=ca.pem and HRAFTD_USER=NAME:PASSWORD"
    for ran, said in (
        (ask("get", "x"), how),
        (ask("get", "x", CA=ca), "set HRAFTD_USER=NAME:PASSWORD. Its"),
        (
            ask("get", "x", CA=ca, USER="app:secret"),
            "unknown user or wrong password",
        ),
        (ask("get", "x", CA=ca, USER="secret:app"), "must be NAME:PASSWORD"),
        (ask("get", "x", SECURE=other), f"rejected the password in {other}"),
        (ask("get", "x", USER="app:secret"), "HRAFTD_CA"),
        (ask("get", "x", USER="secret"), "HRAFTD_USER must have the form"),
        (ask("get", "x", CA=ca, SECURE=secure), "unset one of them"),
        (ask("get", "x", CA=tmp_path / "none"), "No such file"),
        (ask("get", "x", SECURE=tmp_path / "none"), "hraftd secure"),
    ):
        assert (ran.status != DONE, ran.out) == (True, "")
        assert said in ran.err
        assert "secret" not in ran.err
        assert "etcd" not in ran.err
        assert "\n" not in ran.err


@pytest.mark.medium
@pytest.mark.parametrize("command", ["get x", "watch x", "status", "backup -"])
def test_client_configured_for_tls_reports_that_the_cluster_does_not_use_tls(
    ask: Ask, secure: Path, command: str
) -> None:
    plain = ServedNode()
    try:
        ran = ask(*command.split(), "--endpoint", plain.address, SECURE=secure)
    finally:
        plain.end()
    assert (ran.status, ran.out) == (FAILED, "")
    assert ran.err.startswith("the cluster does not use TLS; omit --secure")


def test_user_command_creates_and_lists_a_certificate(
    directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    where = str(directory)
    run("user", where, "app", "read")
    made = run("user", where, "--cert", "app", "--json")
    files = {"certificate": "app.crt", "key": "app.key"}
    assert json.loads(made.out) == {"name": "app", **files}
    if os.name == "posix":
        assert stat.S_IMODE(Path("app.key").stat().st_mode) == 0o600
    der = ssl.PEM_cert_to_DER_cert(Path("app.crt").read_text())
    listed = run("user", where, "--list").out.splitlines()
    assert listed[1:] == [f"app  {sha256(der).hexdigest()[:8]}  (certificate)"]
    run("user", where, "--remove", "app")
    assert "app" not in read_directory(directory).text("users")


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["admin"], "admin cannot have a certificate"),
        (["anyone"], "anyone cannot have a certificate"),
        (["nobody"], "unknown user nobody"),
        (["../ca"], "not a valid user name"),
        (["missing/ca"], "not a valid user name"),
        (["ca", "read"], "does not accept a list of rights"),
        (["ca"], "cannot make ca.key"),
    ],
)
def test_refused_certificate_changes_no_file(
    directory: Path, monkeypatch: pytest.MonkeyPatch, words: list[str], message: str
) -> None:
    monkeypatch.chdir(directory)
    run("user", ".", "ca", "read")
    run("user", ".", "anyone", "read")
    before = {path: path.read_bytes() for path in directory.iterdir()}
    refused = run("user", ".", "--cert", *words)
    assert refused.status != DONE
    assert message in refused.err
    assert {path: path.read_bytes() for path in directory.iterdir()} == before
