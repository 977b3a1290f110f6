"""Credentials work however they were saved, and no message shows a misplaced secret."""

import os
import sys
from base64 import b64encode
from codecs import BOM_UTF16_BE
from pathlib import Path, PureWindowsPath
from traceback import format_exception
from typing import TYPE_CHECKING

import pytest
from twisted.internet.task import Clock
from twisted.logger import LogLevel

from hraftd.cli.arguments.parsing import read_options
from hraftd.cli.dispatch import new_client
from hraftd.cli.etcd import command as etcd_command
from hraftd.cli.exit_codes import CommandError
from hraftd.cli.node.options import Exit, Options
from hraftd.cli.output import Screen
from hraftd.cli.process import run_command
from hraftd.client import Client, blocking
from hraftd.common.redaction import redact
from hraftd.node.listening import CannotStart
from hraftd.node.logs.log_lines import LogLines
from hraftd.node.secure_setup import open_security
from hraftd.replicated.runtime.hosting import parse_settings
from hraftd.security.credentials import Credentials
from hraftd.security.directory import make_directory, read_directory
from hraftd.security.errors import SecurityError
from hraftd.security.own_certificates import CertificateFiles, OwnCertificates
from hraftd.security.users import Users, basic_authorization, user_line
from tests.client.served import ServedNode
from tests.tools.users import add_certificate, add_user

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

GENERATED = "hraftd_mZ4vMUVq1CVs9rAnMzXk-MOrS3hm_FFw"
CHOSEN = 'correct hörse, battery/staple"'


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in list(os.environ):
        if name.startswith(("HRAFTD_", "ETCD_")):
            monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a security directory that also has the user app, and its certificate."""
    made = tmp_path_factory.mktemp("cluster") / "secure"
    make_directory(made)
    (made / "admin.password").write_text(f"{CHOSEN}\n", "utf-8")
    (made / "users").write_text(user_line("app", GENERATED, ["write"]) + "\n")
    add_certificate(made, "app", made / "app.crt", made / "app.key")
    return made


@pytest.fixture(scope="module")
def node(secure: Path) -> Iterator[ServedNode]:
    served = ServedNode(secure)
    yield served
    served.end()


# Credentials as people save them.

SPELLINGS = (
    "{}\n",
    "{}\r\n",
    "{}\r",
    "  {} ",
    "\ufeff{}\r\n",
    "\ufeff".encode().decode("cp1252") + "{}\n",
    '"{}"',
    "'{}'\r",
)

ENCODINGS: dict[str, Callable[[str], bytes]] = {
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "bom": lambda text: text.encode("utf-8-sig"),
    "utf-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "utf-16-be": lambda text: BOM_UTF16_BE + text.encode("utf-16-be"),
}


@pytest.mark.medium
@pytest.mark.parametrize("spelling", SPELLINGS)
@pytest.mark.parametrize("user", [f"app:{GENERATED}", f"admin:{CHOSEN}"])
def test_variables_work_as_files_and_shells_leave_them(
    node: ServedNode,
    secure: Path,
    monkeypatch: pytest.MonkeyPatch,
    spelling: str,
    user: str,
) -> None:
    variables = {"ENDPOINTS": node.address, "CA": secure / "ca.pem", "USER": user}
    for name, value in (*variables.items(), ("SECURE", "")):
        monkeypatch.setenv(f"HRAFTD_{name}", spelling.format(value))
    with blocking.Client.from_env() as client:
        assert client.get("missing") is None
    options = read_options("status", [])
    assert (options.endpoint, options.ca) == ([node.address], str(secure / "ca.pem"))


@pytest.mark.parametrize(
    "user",
    [
        *(spelling.format(f"app:{GENERATED}") for spelling in SPELLINGS),
        *(f"app:{spelling.format(GENERATED)}" for spelling in SPELLINGS),
        f"app:{GENERATED}\r\n".encode("utf-16").decode("cp1252"),
        f"admin:\ufeff{CHOSEN}\r\nthe second line of admin.password\r\n",
    ],
)
def test_node_accepts_saved_credentials_from_other_clients(user: str) -> None:
    users = Users.parse(user_line("app", GENERATED, []) + "\n", [CHOSEN])
    assert users.find(basic_authorization(user)) is not None


@pytest.mark.parametrize("password", [" spaces ", "line\n", '"quoted"', "\ufeffx"])
def test_unusual_password_is_compared_exactly(password: str) -> None:
    users = Users.parse(user_line("app", password, []) + "\n", [f'"{GENERATED}"'])
    assert users.find(basic_authorization(f"app:{password}")) is not None
    assert users.find(basic_authorization(f'admin:"{GENERATED}"')) is not None
    assert users.find(basic_authorization(f"admin:{GENERATED}")) is None


@pytest.mark.medium
@pytest.mark.parametrize("encoding", ENCODINGS)
def test_files_work_in_the_encodings_of_windows(
    node: ServedNode, secure: Path, tmp_path: Path, encoding: str
) -> None:
    for file in secure.iterdir():
        (tmp_path / file.name).touch(0o600)
        (tmp_path / file.name).write_bytes(ENCODINGS[encoding](file.read_text("utf-8")))
    add_user(tmp_path, "other", [])
    contents = read_directory(tmp_path)
    assert contents.lines("admin.password") == [CHOSEN]
    users = Credentials.of(contents, []).users
    assert users.find(basic_authorization(f"app:{GENERATED}")) is not None
    certificate = OwnCertificates(
        CertificateFiles("app.crt", "app.key", "ca.pem")
    ).access
    for options in (
        {"secure": tmp_path},
        {"secure": certificate},
        {"ca": "ca.pem", "user": f"app:{GENERATED}"},
    ):
        with blocking.Client(node.address, **options) as client:
            assert client.get("missing") is None


# Secrets in the wrong place.

KEY_LINES = ("MIGHAgEAMBMGByqGSM49AgEGCCqGSM49", "AwEHBG0wawIBAQQg//8KpX+3uQ7c")
KEY = "\n".join(
    ("-----BEGIN PRIVATE KEY-----", *KEY_LINES, "-----END PRIVATE KEY-----\n")
)
HEX = "3fa9c1" * 8

#: What a user may paste, and the parts of it that must not be shown.
MISPLACED = {
    "password": (GENERATED, [GENERATED[7:]]),
    "user": (f"app:{GENERATED}\r\n", [GENERATED[7:]]),
    "swapped": (f"{GENERATED}:app", [GENERATED[7:]]),
    "hex": (HEX, [HEX]),
    "passphrase": (f"admin:{CHOSEN}", ["correct", "battery", "staple"]),
    "url": ("https://app:hunter,2/Tr0ub@localhost:11000", ["hunter", "Tr0ub"]),
    "key": (KEY, [KEY_LINES[0], "8KpX+3uQ7c"]),
    "base64": (
        b64encode(KEY.encode()).decode(),
        [b64encode(KEY.encode()).decode()[40:60]],
    ),
}


def _command(line: str) -> Callable[[str], object]:
    """Return a function that runs a command up to its first request."""

    def run(value: str) -> None:
        name, *words = (word.format(value) for word in line.split())
        if name == "user":
            run_command(name, words)
            return
        try:
            new_client(read_options(name, words), Clock())
        except CommandError as error:
            Screen().error(error.line)

    return run


def _variable(name: str, use: Callable[[str], object]) -> Callable[[str], object]:
    def run(value: str) -> None:
        with pytest.MonkeyPatch.context() as patch:
            if name == "CLIENT_KEY":
                Path("app.crt").touch()
                patch.setenv("HRAFTD_CLIENT_CERT", "app.crt")
            patch.setenv(f"HRAFTD_{name}", value)
            use("")

    return run


def _node(option: str) -> Callable[[str], object]:
    def run(value: str) -> None:
        try:
            Options().parseOptions([f"--{option}={value}"])
        except Exit as error:
            sys.stderr.write(str(error))

    return run


def _etcd(value: str) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "argv", ["hraftd-etcd", f"--config-file={value}"])
        patch.setattr(sys, "modules", dict(sys.modules))
        with pytest.raises(SystemExit):
            etcd_command.main()


VARIABLES = ("ENDPOINTS", "CA", "SECURE", "CLIENT_CERT", "CLIENT_KEY", "LEVEL")
COMMANDS = (
    "status {}",
    "status --endpoint={}",
    "status --secure={}",
    "status --timeout={}",
    "user -- {} app",
    "user -- secure app {}",
)

PLACES: dict[str, Callable[[str], object]] = {
    **{line: _command(line) for line in COMMANDS},
    **{f"${name}": _variable(name, _command("get x")) for name in VARIABLES},
    **{
        f"from_env ${name}": _variable(name, lambda _: Client.from_env(reactor=Clock()))
        for name in VARIABLES
    },
    **{
        f"{name}=": lambda value, name=name: Client(reactor=Clock(), **{name: value})
        for name in ("endpoints", "ca", "secure", "level", "timeout")
    },
    "endpoints=[]": lambda value: blocking.Client([value]),
    **{f"--{name}": _node(name) for name in ("join", "hadv", "log-level", "quota")},
    **{
        f"member {name}=": lambda value, name=name: parse_settings(None, {name: value})
        for name in ("join", "quota")
    },
    "member secure=": lambda value: open_security(
        parse_settings(None, {"secure": value}), Clock()
    ),
    "hraftd-etcd": _etcd,
}


@pytest.mark.medium
@pytest.mark.parametrize("place", PLACES)
def test_error_does_not_show_a_misplaced_secret(
    place: str, capsys: pytest.CaptureFixture[str]
) -> None:
    make_directory(Path("secure"))
    for kind, (value, parts) in MISPLACED.items():
        try:
            PLACES[place](value)
        except (ValueError, CannotStart) as error:
            said = "".join(format_exception(error)) + repr(error)
        else:
            said = "".join(capsys.readouterr())
        assert said, kind
        assert not [part for part in parts if part in said], said


@pytest.mark.parametrize(
    "line",
    ["status --password hunter2", "ttl x --pass hunter2", "status -u app:hunter2"],
)
def test_option_for_credentials_is_refused_without_its_value(line: str) -> None:
    name, *words = line.split()
    with pytest.raises(CommandError, match="set HRAFTD_USER") as caught:
        read_options(name, words)
    assert "hunter2" not in caught.value.line


@pytest.mark.parametrize(
    "name",
    ["admin:settings/theme/color", HEX, "hraftd_backup_2026-12-31T10-00-00_node0.bak"],
)
def test_names_of_keys_and_files_are_not_taken_for_secrets(name: str) -> None:
    assert redact(f"{name}: not found") == f"{name}: not found"


def test_password_in_a_url_is_hidden_after_windows_has_read_it_as_a_path() -> None:
    path = str(PureWindowsPath(MISPLACED["url"][0]))
    assert redact(path) == r"https:\***@localhost:11000"
    assert "hunter" not in redact(repr(path))


def test_options_of_a_program_are_not_taken_for_credentials() -> None:
    with pytest.raises(CommandError, match="put -- before"):
        read_options("lock", ["job", "psql", "--user", "bob"])


def test_security_directory_does_not_show_its_secrets(secure: Path) -> None:
    contents = read_directory(secure)
    contents.files["names"] = f"app:{GENERATED}\n".encode()
    shown = repr(Credentials.of(contents, []))
    assert "ignoring invalid line 'app:***'" in shown
    assert "PRIVATE KEY" not in shown
    with pytest.raises(ValueError, match=r"line 1 .*'app:\*\*\*'"):
        Users.parse(f"app:{GENERATED} read\n", [])


def test_log_does_not_show_a_secret() -> None:
    lines = []

    class Writer:
        add = lines.append

    event = {"log_format": f"using {GENERATED}", "log_level": LogLevel.info}
    LogLines([Writer()], "info")({**event, "log_time": 0})
    assert [line.text for line in lines] == ["using ***"]


@pytest.mark.parametrize(
    "text",
    [
        "cannot reach admin:11000; try again, or choose other nodes",
        "key 'admin:theme' not found after waiting for a while",
        "wrong password for admin: the hash is not in the file",
        "https://db0:11000/@prefix,https://[::1]:11000/@prefix",
        "hraftd_a_metric_with_a_very_long_name_in_seconds",
        "/var/lib/hraftd@node0/" + "0a" * 32,
    ],
)
def test_ordinary_message_is_not_redacted(text: str) -> None:
    assert redact(text) == text


@pytest.mark.parametrize(
    ("first", "appended"), [("utf-8", "utf-16-le"), ("utf-16", "utf-8")]
)
@pytest.mark.parametrize("name", ["b", "bb"])
def test_users_file_with_mixed_encodings_is_refused_and_kept(
    tmp_path: Path, first: str, appended: str, name: str
) -> None:
    secure = tmp_path / "mixed"
    make_directory(secure)
    lines = [user_line(it, GENERATED, ["read"]) + "\r\n" for it in ("a", name)]
    data = lines[0].encode(first) + lines[1].encode(appended)
    (secure / "users").write_bytes(data)
    with pytest.raises(SecurityError):
        add_user(secure, "c", ["read"])
    assert (secure / "users").read_bytes() == data
